//! The globs of outputs, beside the paths of files that tasks leave.

use std::path::Path;

use worker_core::outputs::{self, Glob};

/// A glob, a zero byte, and a path.
pub(crate) fn run(data: &[u8]) {
    let Some((glob, path)) = std::str::from_utf8(data)
        .ok()
        .and_then(|text| text.split_once('\0'))
    else {
        return;
    };
    let Some(parts) = outputs::parts(path) else {
        return;
    };
    let path = parts.join("/");
    if let Ok(own) = Glob::parse(&outputs::escaped(&path)) {
        assert!(own.names(Path::new(&path)), "an escaped path names itself");
    }
    let Ok(glob) = Glob::parse(glob) else { return };
    if glob.names(Path::new(&path)) {
        assert!(
            path.starts_with(glob.folder()),
            "an output is below the folder where the walk for it begins"
        );
        let folders = Path::new(&path)
            .ancestors()
            .skip(1)
            .filter(|folder| !folder.as_os_str().is_empty());
        let missed = folders.into_iter().find(|folder| !glob.reaches(folder));
        assert_eq!(missed, None, "an output is in folders that the walk enters");
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let texts = [
        "res/*.bam\0res/1.bam",
        "res/{1,deep/3}.bam\0res/deep/3.bam",
        "**/a[bc]?\0x/y/abz",
        "res/\0res/x",
        "s\\[1\\]/*\0s[1]/x",
    ];
    texts.map(|text| text.as_bytes().to_vec()).into()
}
