//! Keys that take a list. A file may give a TOML array; a variable or a flag gives one string with commas.

use serde::{Deserialize, Deserializer};

/// Deserializes such a key as its items; for `#[serde(deserialize_with)]`.
pub fn items<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<String>>, D::Error> {
    Ok(
        Option::<ListOrText>::deserialize(deserializer)?.map(|written| match written {
            ListOrText::List(list) => list,
            ListOrText::Text(text) => text.split(',').map(|item| item.trim().to_owned()).collect(),
        }),
    )
}

/// Deserializes such a key as one string with commas; for `#[serde(deserialize_with)]`.
pub fn joined<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    Ok(
        Option::<ListOrText>::deserialize(deserializer)?.map(|written| match written {
            ListOrText::List(list) => list.join(","),
            ListOrText::Text(text) => text,
        }),
    )
}

#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "expected a list of strings, or one string with commas"
)]
enum ListOrText {
    List(Vec<String>),
    Text(String),
}
