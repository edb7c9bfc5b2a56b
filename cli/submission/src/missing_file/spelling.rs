//! The hint for a file that a task asks for by a name which only a Mac's disk takes for the file's own.

use std::{
    fs,
    path::{Component, Path, PathBuf},
};

use cli_base::local::disk::decomposed;

/// The hint, if `errors` miss a file that was sent under another spelling. `origins` has the local path of each destination.
pub(super) fn advice(errors: &str, origins: &[(&str, PathBuf)]) -> Option<String> {
    let sent_as = |path: &str| {
        let mut origins = origins.iter();
        origins.find_map(|(destination, local)| sent_spelling(destination, local, path))
    };

    let errors = unescaped(errors);
    let asked = super::missing_file(&errors, |path| sent_as(path).is_some())?;
    let stored = sent_as(&asked)?;

    let difference = if decomposed(&stored) == decomposed(asked.trim_start_matches("./")) {
        "in another Unicode form, with accents joined to their letters or apart from them"
    } else {
        "in another case"
    };
    Some(format!(
        "the task asked for `{asked}`, but the file here is spelled {difference}: `{stored}`. On the worker these are two \
         names; rename the file to `{asked}`"
    ))
}

/// [`other_spelling`] for a path in the task's directory, to which `local` was sent as `destination`.
fn sent_spelling(destination: &str, local: &Path, path: &str) -> Option<String> {
    let destination = Path::new(destination.trim_start_matches("./"));
    let path = Path::new(path.trim_start_matches("./"));
    if destination == Path::new(".") {
        return other_spelling(local, path.to_str()?);
    }

    let is_directory = local.is_dir();
    let (remote, local) = if is_directory {
        (destination, local)
    } else {
        (destination.parent()?, local.parent()?)
    };
    let stored = remote.join(other_spelling(
        local,
        path.strip_prefix(remote).ok()?.to_str()?,
    )?);
    (is_directory || stored == destination).then(|| stored.display().to_string())
}

/// The path under which a file is stored, if that is not `path` and this machine or a Mac would open it by `path`.
fn other_spelling(directory: &Path, path: &str) -> Option<String> {
    let opens_here = directory.join(path).is_file();
    let key = |name: &str| {
        let name = decomposed(name);
        if opens_here {
            name.to_lowercase()
        } else {
            name
        }
    };

    let mut stored = PathBuf::new();
    for component in Path::new(path.trim_start_matches("./")).components() {
        let Component::Normal(asked) = component else {
            return None;
        };
        let asked = asked.to_str()?;

        let entries = fs::read_dir(directory.join(&stored)).ok()?.flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        let alike = names.filter(|name| key(name) == key(asked));
        stored.push(alike.max_by_key(|name| name == asked)?);
    }

    let differs = stored != Path::new(path.trim_start_matches("./"));
    (differs && directory.join(&stored).is_file()).then(|| stored.display().to_string())
}

/// A text in which the quoting of GNU's tools in the C locale, as in `'caf'$'\303\251''.csv'`, is undone.
fn unescaped(errors: &str) -> String {
    let text = errors.replace("'$'\\", "\\").replace("''", "");
    let mut pieces = text.split('\\');
    let mut bytes = Vec::from(pieces.next().unwrap_or_default());

    for piece in pieces {
        let digits = piece.get(..3);
        if let Some(byte) = digits.and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
            bytes.push(byte);
            bytes.extend(piece.bytes().skip(3));
        } else {
            bytes.push(b'\\');
            bytes.extend(piece.bytes());
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decomposed_name_is_recognized_by_its_composed_form() {
        let project = tempfile::tempdir().unwrap();
        fs::create_dir(project.path().join("data")).unwrap();
        fs::write(project.path().join("data/cafe\u{301}.csv"), "").unwrap();
        let hint = |errors: &str| advice(errors, &[(".", project.path().to_owned())]);

        for errors in [
            "cat: data/caf\u{e9}.csv: No such file or directory",
            r"cat: 'data/caf'$'\303\251''.csv': No such file or directory",
            "FileNotFoundError: [Errno 2] No such file or directory: './data/caf\u{e9}.csv'",
        ] {
            let hint = hint(errors).unwrap();
            assert!(hint.contains("another Unicode form"), "{hint}");
        }
        assert_eq!(hint("cat: data/cafe\u{301}.csv: No such file"), None);
        assert_eq!(hint("cat: data/cafe.csv: No such file"), None);

        let errors = "cat: in/caf\u{e9}.csv: No such file or directory";
        for (destination, local) in [
            ("in", "data"),
            ("in/cafe\u{301}.csv", "data/cafe\u{301}.csv"),
        ] {
            let hint = advice(errors, &[(destination, project.path().join(local))]).unwrap();
            assert!(hint.contains("`in/cafe\u{301}.csv`"), "{hint}");
        }
    }
}
