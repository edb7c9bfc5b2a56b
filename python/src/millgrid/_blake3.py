"""BLAKE3, by which the grid knows what lies on S3. The standard library hasn't got it.

This implementation is for the lists of outputs, some kilobytes each, at a few milliseconds a kilobyte. Long ones are
hashed all chunks at once where there is numpy, and all are faster where there is the package `blake3`. Written after
section 2 of the paper (github.com/BLAKE3-team/BLAKE3-specs).
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Any

_IV = (0x6A09E667, 0xBB67AE85, 0x3C6EF372, 0xA54FF53A, 0x510E527F, 0x9B05688C, 0x1F83D9AB, 0x5BE0CD19)
_ORDER = (2, 6, 3, 10, 7, 0, 4, 13, 1, 11, 12, 5, 9, 14, 15, 8)
_CHUNK_START, _CHUNK_END, _PARENT, _ROOT = 1, 2, 4, 8
_CHUNK_BYTES, _BLOCK_BYTES = 1024, 64
_MASK = 0xFFFFFFFF
#: Data of this size and more is hashed faster by numpy, its import included.
_LONG_BYTES = 64 << 10
#: The words that each quarter of a round mixes: the columns of a square of 16, then its diagonals.
_QUARTERS = (
    (0, 4, 8, 12), (1, 5, 9, 13), (2, 6, 10, 14), (3, 7, 11, 15),
    (0, 5, 10, 15), (1, 6, 11, 12), (2, 7, 8, 13), (3, 4, 9, 14),
)


def digest(data: bytes) -> bytes:
    """The hash of data, 32 bytes."""
    try:
        from blake3 import blake3  # type: ignore[import-not-found,unused-ignore]
    except ImportError:
        return _digest(data)
    fast: bytes = blake3(data).digest()
    return fast


def _digest(data: bytes) -> bytes:
    if len(data) <= _CHUNK_BYTES:
        return _bytes(_chunk(data, 0, _ROOT))
    level: list[Sequence[int]] = []
    if len(data) >= _LONG_BYTES:
        try:
            level = _whole_chunks(data)
        except ImportError:
            pass
    starts = range(len(level) * _CHUNK_BYTES, len(data), _CHUNK_BYTES)
    level += [_chunk(data[at : at + _CHUNK_BYTES], at // _CHUNK_BYTES, 0) for at in starts]
    # Pairs from the left, level by level, are the tree of the paper: what has no partner moves up.
    while len(level) > 2:
        pairs = _parents(level)
        level = pairs + level[len(pairs) * 2 :]
    return _bytes(_parent(level[0], level[1], _ROOT))


def _whole_chunks(data: bytes) -> list[Sequence[int]]:
    """The hashes of all full chunks, worked out side by side."""
    import numpy

    count = len(data) // _CHUNK_BYTES
    words: Any = numpy.frombuffer(data, "<u4", count * _CHUNK_BYTES // 4).reshape(count, 16, 16)
    value: Any = _IV
    for block in range(16):
        flags = {0: _CHUNK_START, 15: _CHUNK_END}.get(block, 0)
        numbers: Any = numpy.arange(count, dtype="u4")
        value = _compress(value, [words[:, block, at] for at in range(16)], numbers, _BLOCK_BYTES, flags)
    return list(zip(*(column.tolist() for column in value)))


def _parents(level: list[Sequence[int]]) -> list[Sequence[int]]:
    """The hash of each pair of neighbours; an odd last one is left out."""
    count = len(level) // 2
    if count < 16:
        return [_parent(level[at], level[at + 1], 0) for at in range(0, 2 * count, 2)]
    try:
        import numpy
    except ImportError:
        return [_parent(level[at], level[at + 1], 0) for at in range(0, 2 * count, 2)]
    words: Any = numpy.array(level[: 2 * count], dtype="u4").reshape(count, 16)
    value: Any = _compress(_IV, [words[:, at] for at in range(16)], 0, _BLOCK_BYTES, _PARENT)
    return list(zip(*(column.tolist() for column in value)))


def _bytes(words: Sequence[int]) -> bytes:
    return struct.pack("<8L", *words)


def _chunk(chunk: bytes, number: int, root: int) -> Sequence[int]:
    value: Sequence[int] = _IV
    starts = range(0, max(len(chunk), 1), _BLOCK_BYTES)
    for start in starts:
        block = chunk[start : start + _BLOCK_BYTES]
        flags = (_CHUNK_START if start == 0 else 0) | (_CHUNK_END | root if start == starts[-1] else 0)
        words = struct.unpack("<16L", block.ljust(_BLOCK_BYTES, b"\0"))
        value = _compress(value, words, number, len(block), flags)
    return value


def _parent(left: Sequence[int], right: Sequence[int], root: int) -> Sequence[int]:
    return _compress(_IV, (*left, *right), 0, _BLOCK_BYTES, _PARENT | root)


def _compress(value: Sequence[int], words: Sequence[int], counter: int, length: int, flags: int) -> Sequence[int]:
    """Works one block into a value; or many side by side, where the numbers are numpy's columns of 32 bits. The upper
    half of the counter stays 0, since data is shorter than 4 TiB."""
    v = [*value, *_IV[:4], counter, 0, length, flags]
    for _ in range(7):
        for at, (a, b, c, d) in enumerate(_QUARTERS):
            va, vb, vc, vd = v[a], v[b], v[c], v[d]
            va = (words[2 * at] + vb + va) & _MASK
            vd = vd ^ va
            vd = (vd >> 16 | vd << 16) & _MASK
            vc = (vc + vd) & _MASK
            vb = vb ^ vc
            vb = (vb >> 12 | vb << 20) & _MASK
            va = (words[2 * at + 1] + vb + va) & _MASK
            vd = vd ^ va
            vd = (vd >> 8 | vd << 24) & _MASK
            vc = (vc + vd) & _MASK
            vb = vb ^ vc
            vb = (vb >> 7 | vb << 25) & _MASK
            v[a], v[b], v[c], v[d] = va, vb, vc, vd
        words = [words[at] for at in _ORDER]
    return [v[at] ^ v[at + 8] for at in range(8)]
