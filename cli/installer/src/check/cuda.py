"""Prints the UUIDs of the GPUs that CUDA gives this task, and the times between which the task has held them.

Its argument is the number of seconds to hold them. It is part of a command, where braces would be placeholders.
"""

import ctypes
import sys
import time

cuda = ctypes.CDLL("libcuda.so.1")


def call(function: str, *arguments: object) -> None:
    error = getattr(cuda, function)(*arguments)
    if error:
        sys.exit(function + " failed with the CUDA error " + str(error))


def uuid_of(ordinal: int) -> str:
    device = ctypes.c_int()
    call("cuDeviceGet", ctypes.byref(device), ordinal)

    uuid = ctypes.create_string_buffer(16)
    call("cuDeviceGetUuid", uuid, device)
    return uuid.raw.hex()


start = time.time()
call("cuInit", 0)

count = ctypes.c_int()
call("cuDeviceGetCount", ctypes.byref(count))
uuids = [uuid_of(ordinal) for ordinal in range(count.value)]

time.sleep(int(sys.argv[1]))
print("cuda:", start, time.time(), *uuids)
