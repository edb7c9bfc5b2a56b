//! The ZIP archive that holds the parts of a workbook.

use std::io::{self, BufReader, Cursor, Read};

use quick_xml::{
    XmlVersion,
    events::{BytesStart, Event},
};
use zip::ZipArchive;

use super::{Parsed, UNREADABLE, cells::MAX_TEXT_BYTES};

/// Bytes that a workbook of any size may unpack to.
const UNPACKED_BYTES: u64 = 64 << 20;
/// The factor by which a workbook may grow when it unpacks to more.
const MAX_COMPRESSION: u64 = 100;

pub struct Package<'b>(ZipArchive<Cursor<&'b [u8]>>);

impl<'b> Package<'b> {
    /// Opens an archive, and measures its parts, whose declared sizes may be wrong.
    pub fn open(bytes: &'b [u8]) -> Parsed<Self> {
        let mut archive = ZipArchive::new(Cursor::new(bytes)).map_err(|_| UNREADABLE)?;
        let limit = UNPACKED_BYTES.max(bytes.len() as u64 * MAX_COMPRESSION);
        let mut left = limit;
        let names: Vec<String> = archive
            .file_names()
            .map(|name| name.unwrap_or_default().to_lowercase())
            .collect();
        for (index, name) in names.iter().enumerate() {
            let part = archive.by_index(index).map_err(|_| UNREADABLE)?;
            let size =
                io::copy(&mut part.take(left + 1), &mut io::sink()).map_err(|_| UNREADABLE)?;
            // Calamine holds these in memory.
            if name.contains("sharedstrings") && size > MAX_TEXT_BYTES {
                return Err(format!(
                    "its shared strings take more than {} MiB",
                    MAX_TEXT_BYTES >> 20
                )
                .into());
            }
            left = left.checked_sub(size).ok_or_else(|| {
                format!(
                    "it unpacks to more than {} MiB, the limit for a workbook of its size",
                    limit >> 20
                )
            })?;
        }
        Ok(Self(archive))
    }

    /// Visits the XML of the part with the shortest path that ends in `name`. An empty element has a start and an end.
    pub fn visit(
        &mut self,
        name: &str,
        mut on_event: impl FnMut(Event<'_>) -> Parsed<()>,
    ) -> Parsed<()> {
        let normal = |path: &str| {
            format!(
                "/{}",
                path.replace('\\', "/").trim_start_matches(['.', '/'])
            )
            .to_lowercase()
        };
        let name = normal(name);
        let paths = self
            .0
            .file_names()
            .map(|path| normal(&path.unwrap_or_default()));
        let found = paths
            .enumerate()
            .filter(|(_, path)| path.ends_with(&name))
            .min_by_key(|(_, path)| path.len());
        let mut reader = quick_xml::Reader::from_reader(BufReader::new(
            self.0.by_index(found.ok_or(UNREADABLE)?.0)?,
        ));
        reader.config_mut().expand_empty_elements = true;
        reader.config_mut().check_end_names = false;
        let mut buffer = Vec::new();
        loop {
            match reader
                .read_event_into(&mut buffer)
                .map_err(|_| UNREADABLE)?
            {
                Event::Eof => return Ok(()),
                event => on_event(event)?,
            }
            buffer.clear();
        }
    }
}

/// The value of an element's first attribute of this name, in any namespace.
pub fn attribute(element: &BytesStart<'_>, name: &str) -> Option<String> {
    let mut all = element.attributes();
    let found = all
        .with_checks(false)
        .map_while(Result::ok)
        .find(|one| one.key.local_name().as_ref() == name)?;
    found
        .normalized_value(XmlVersion::Implicit1_0)
        .ok()
        .map(Into::into)
}
