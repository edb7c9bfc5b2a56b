//! The value of `--mount`: `NAME:PATH[:ro]`.

use proto::v1::Mount;

use super::Malformed;

/// Splits a mount into its parts. The grid checks the name and the path.
pub fn parse(text: &str) -> Result<Mount, Malformed> {
    let parts: Vec<&str> = text.split(':').collect();
    match parts[..] {
        [source, path] | [source, path, "ro" | "rw"]
            if !source.is_empty() && path.starts_with('/') =>
        {
            Ok(Mount {
                source: source.to_owned(),
                path: path.to_owned(),
                read_only: text.ends_with(":ro"),
            })
        }
        _ => Err(Malformed::new(
            "expected NAME:PATH or NAME:PATH:ro with an absolute path, e.g. `genomes:/ref:ro`",
        )),
    }
}

/// A mount in the syntax of the command line.
pub fn written(
    Mount {
        source,
        path,
        read_only,
    }: &Mount,
) -> String {
    format!("{source}:{path}{}", if *read_only { ":ro" } else { "" })
}
