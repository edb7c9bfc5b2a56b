//! Names the parts of a Python call by what its user wrote, instead of by the files that the package makes of it.

/// The part that every job of calls has.
pub const HEAD: &str = "the input `call.head`";

const FUNCTION: &str = "the function or what it imports";
const MODULES: &str = "your modules";
const ENVIRONMENT: &str = "its Python environment";
const PACKAGE: &str = "the version of the package `millgrid`";

/// The parts that the package adds to a job, each with its meaning.
const MEANINGS: [(&str, &str); 11] = [
    (HEAD, FUNCTION),
    ("the input `call.function`", FUNCTION),
    ("the input `call.initializer`", "the initializer"),
    ("the input `millgrid_modules.zip`", MODULES),
    ("the input `millgrid_ship.zip`", MODULES),
    ("the input `millgrid_env.zip`", ENVIRONMENT),
    ("the input `call.lock`", ENVIRONMENT),
    ("the variable MILLGRID_ENV", ENVIRONMENT),
    ("the input `millgrid_call.py`", PACKAGE),
    ("the input `millgrid_env.py`", PACKAGE),
    ("the input `millgrid_libraries.zip`", PACKAGE),
];

/// Replaces the package's parts by their meanings, and names each meaning once.
pub fn in_users_words(parts: Vec<String>) -> Vec<String> {
    let mut names = Vec::new();
    for part in parts {
        let known = MEANINGS.iter().find(|(own, _)| *own == part);
        let name = known.map_or(part, |(_, meaning)| (*meaning).to_owned());
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_packages_files_are_named_once_by_their_meaning() {
        let parts = [
            "call.function",
            "call.head",
            "data.csv",
            "millgrid_ship.zip",
        ];
        let parts = parts.map(|path| format!("the input `{path}`"));

        assert_eq!(
            in_users_words(parts.into()),
            [FUNCTION, "the input `data.csv`", MODULES]
        );
    }
}
