//! Reads text files that may be gzipped or in UTF-16, with a byte order mark and any line ending.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Cursor, Read},
    path::Path,
};

use encoding_rs::{UTF_16BE, UTF_16LE};
use encoding_rs_io::DecodeReaderBytesBuilder;

/// The bytes at a file's beginning by which its form is recognized.
pub const HEAD_BYTES: usize = 256 << 10;

/// Opens a file; `-` is standard input.
pub fn open(path: &Path) -> io::Result<Box<dyn Read>> {
    Ok(if path == Path::new("-") {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path)?)
    })
}

/// A file's name in messages.
pub fn name(path: &Path) -> String {
    if path == Path::new("-") {
        "stdin".to_owned()
    } else {
        path.display().to_string()
    }
}

/// The first [`HEAD_BYTES`] of some content, and a reader of all of it.
pub fn peek(mut content: Box<dyn Read>) -> io::Result<(Vec<u8>, Box<dyn Read>)> {
    let mut head = Vec::new();
    content
        .by_ref()
        .take(HEAD_BYTES as u64)
        .read_to_end(&mut head)?;
    Ok((head.clone(), Box::new(Cursor::new(head).chain(content))))
}

/// Whether a file begins like a workbook: a ZIP archive, or Microsoft's older container.
pub fn is_workbook(head: &[u8]) -> bool {
    head.starts_with(b"PK\x03\x04") || head.starts_with(b"\xd0\xcf\x11\xe0")
}

/// The content in UTF-8, without a byte order mark. If its first line ends with CR or CRLF, all such ends become LF.
/// Bytes of any other encoding pass unchanged, so that their reader can name the line, and so does a workbook.
pub fn decode(content: Box<dyn Read>) -> io::Result<Box<dyn Read>> {
    let (mut head, mut content) = peek(content)?;
    if head.starts_with(b"\x1f\x8b") {
        (head, content) = peek(Box::new(flate2::read::MultiGzDecoder::new(content)))?;
    }
    if is_workbook(&head) {
        return Ok(content);
    }
    // Without a mark, UTF-16 shows by the zero beside each ASCII character.
    let unmarked = match head[..] {
        [1..=255, 0, 1..=255, 0, ..] => Some(UTF_16LE),
        [0, 1..=255, 0, 1..=255, ..] => Some(UTF_16BE),
        _ => None,
    };
    let mut decoder = DecodeReaderBytesBuilder::new();
    decoder
        .encoding(unmarked)
        .utf8_passthru(true)
        .strip_bom(true);
    let (head, content) = peek(Box::new(decoder.build(content)))?;
    let count = |wanted: u8| head.iter().filter(|byte| **byte == wanted).count();
    let first_end = head
        .iter()
        .position(|byte| matches!(byte, b'\r' | b'\n'))
        .map(|at| &head[at..]);
    Ok(match first_end {
        Some([b'\r', b'\n', ..]) => Box::new(LineEnds::new(content)),
        Some([b'\r', ..]) if count(b'\r') > count(b'\n') => Box::new(LineEnds::new(content)),
        _ => content,
    })
}

/// Reads a text file to at most one byte past the limit: enough to detect an excess.
pub fn read_bounded(path: &Path, limit_bytes: usize) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    decode(open(path)?)?
        .take(limit_bytes as u64 + 1)
        .read_to_end(&mut text)?;
    Ok(text)
}

/// Turns CR and CRLF into LF.
struct LineEnds {
    content: BufReader<Box<dyn Read>>,
    is_after_return: bool,
}

impl LineEnds {
    fn new(content: Box<dyn Read>) -> Self {
        Self {
            content: BufReader::new(content),
            is_after_return: false,
        }
    }
}

impl Read for LineEnds {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if std::mem::take(&mut self.is_after_return) && self.content.fill_buf()?.starts_with(b"\n")
        {
            self.content.consume(1);
        }
        let length = self.content.read(buffer)?;
        let mut kept = 0;
        for at in 0..length {
            let byte = buffer[at];
            if !(std::mem::replace(&mut self.is_after_return, byte == b'\r') && byte == b'\n') {
                buffer[kept] = if byte == b'\r' { b'\n' } else { byte };
                kept += 1;
            }
        }
        Ok(kept)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn decoded(bytes: Vec<u8>) -> Vec<u8> {
        let mut text = Vec::new();
        decode(Box::new(Cursor::new(bytes)))
            .unwrap()
            .read_to_end(&mut text)
            .unwrap();
        text
    }

    #[test]
    fn every_form_of_a_text_reads_alike() {
        let text = "sample,größe\nA1,7\n".repeat(20_000);
        let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| {
            text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>()
        };
        let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        packed.write_all(text.as_bytes()).unwrap();
        let marked = format!("\u{feff}{text}");
        let dos = text.replace('\n', "\r\n");
        for (form, bytes) in [
            ("mark", marked.clone().into_bytes()),
            ("CRLF", dos.clone().into_bytes()),
            ("CR", text.replace('\n', "\r").into_bytes()),
            (
                "UTF-16LE",
                utf16(&format!("\u{feff}{dos}"), u16::to_le_bytes),
            ),
            ("UTF-16BE", utf16(&marked, u16::to_be_bytes)),
            ("UTF-16 without a mark", utf16(&text, u16::to_le_bytes)),
            ("gzip", packed.finish().unwrap()),
        ] {
            assert!(decoded(bytes) == text.as_bytes(), "{form}");
        }
    }

    #[test]
    fn other_bytes_pass() {
        for bytes in [&b"a\xe4\n"[..], b"50%\r100%\nb\nc\n", b""] {
            assert_eq!(decoded(bytes.to_vec()), bytes);
        }
    }
}
