//! A *form* is the way in which a job file writes a value. [`One`], [`List`] and [`Table`] attach a form to an option in
//! `#[serde(with = ...)]`.
//!
//! A form with several shapes is an enum. The file's reader chooses the variant `List`, `Table`, `Flag` or `Text` by the
//! type of the TOML value, and otherwise the last one. Unlike with an untagged enum, an error then keeps its position.

use std::{borrow::Cow, fmt, marker::PhantomData};

use cli_base::grammar::Malformed;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{DeserializeOwned, Error, MapAccess, Visitor},
};
use serde_json::{Value, json};

/// The form of a value.
pub trait Form: DeserializeOwned + JsonSchema {
    /// The parsed value.
    type Value;
    /// Checks and converts what was read.
    fn parse(self) -> Result<Self::Value, Malformed>;
    /// The value as `job export` writes it.
    fn write(value: &Self::Value) -> impl Serialize;
}

/// The form of an entry in a table whose keys the user chooses.
pub trait EntryForm: DeserializeOwned + JsonSchema {
    /// The parsed entry.
    type Entry;
    /// Checks and converts what was read under `key`.
    fn parse_entry(self, key: &str) -> Result<Vec<Self::Entry>, Malformed>;
    /// The key and the value as `job export` writes them; `None` for what a submitted job can't have.
    fn write_entry(_: &Self::Entry) -> Option<(String, Value)> {
        None
    }
    /// The JSON Schema of the keys.
    fn keys() -> Value {
        json!(true)
    }
}

/// An optional value.
#[derive(JsonSchema)]
#[schemars(transparent, description = "")]
pub struct One<F>(F);

impl<F: Form> One<F> {
    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<F::Value>, D::Error> {
        F::deserialize(from)?
            .parse()
            .map(Some)
            .map_err(Error::custom)
    }

    pub fn serialize<S: Serializer>(value: &Option<F::Value>, to: S) -> Result<S::Ok, S::Error> {
        value.as_ref().map(F::write).serialize(to)
    }
}

/// A list of values.
#[derive(JsonSchema)]
#[schemars(transparent, description = "")]
pub struct List<F>(#[allow(dead_code, reason = "it only gives the schema")] Vec<F>);

impl<F: Form> List<F> {
    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<F::Value>, D::Error> {
        #[derive(Deserialize)]
        #[serde(transparent, bound = "")]
        struct Item<F: Form>(#[serde(with = "One::<F>")] Option<F::Value>);
        Ok(Vec::<Item<F>>::deserialize(from)?
            .into_iter()
            .filter_map(|item| item.0)
            .collect())
    }

    pub fn serialize<S: Serializer>(values: &[F::Value], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(values.iter().map(F::write))
    }
}

/// A table of entries, in the order of the file.
pub struct Table<F>(PhantomData<F>);

impl<F: EntryForm> Table<F> {
    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<F::Entry>, D::Error> {
        from.deserialize_map(Self(PhantomData))
    }

    /// The values of a repeated key become a list.
    pub fn serialize<S: Serializer>(entries: &[F::Entry], to: S) -> Result<S::Ok, S::Error> {
        let mut grouped: Vec<(String, Value)> = Vec::new();
        for (key, value) in entries.iter().filter_map(F::write_entry) {
            match grouped.iter_mut().find(|(known, _)| *known == key) {
                Some((_, Value::Array(values))) => values.push(value),
                Some((_, first)) => *first = json!([first, value]),
                None => grouped.push((key, value)),
            }
        }
        to.collect_map(grouped)
    }
}

impl<'de, F: EntryForm> Visitor<'de> for Table<F> {
    type Value = Vec<F::Entry>;

    fn expecting(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str("a table")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut table: A) -> Result<Self::Value, A::Error> {
        let mut entries = Vec::new();
        while let Some((key, form)) = table.next_entry::<String, F>()? {
            entries.extend(form.parse_entry(&key).map_err(Error::custom)?);
        }
        Ok(entries)
    }
}

impl<F: EntryForm> JsonSchema for Table<F> {
    fn schema_name() -> Cow<'static, str> {
        format!("TableOf{}", F::schema_name()).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "object", "propertyNames": F::keys(), "additionalProperties": generator.subschema_for::<F>() })
    }
}

/// One value, or a list of them.
#[derive(Deserialize, JsonSchema)]
#[schemars(untagged, rename = "OneOrMore{F}")]
pub enum OneOrMore<F> {
    List(#[schemars(length(min = 1))] Vec<F>),
    Other(F),
}

impl<F> OneOrMore<F> {
    /// The values.
    pub fn all(self) -> Vec<F> {
        match self {
            Self::List(all) => all,
            Self::Other(one) => vec![one],
        }
    }
}

impl<F: EntryForm> EntryForm for OneOrMore<F> {
    type Entry = F::Entry;

    fn parse_entry(self, key: &str) -> Result<Vec<F::Entry>, Malformed> {
        let entries: Result<Vec<_>, _> = self
            .all()
            .into_iter()
            .map(|form| form.parse_entry(key))
            .collect();
        Ok(entries?.into_iter().flatten().collect())
    }

    fn write_entry(entry: &F::Entry) -> Option<(String, Value)> {
        F::write_entry(entry)
    }
}

/// One schema for each key, which requires that key.
pub fn required_each(keys: &[&str]) -> Value {
    keys.iter()
        .map(|key| json!({ "required": [key] }))
        .collect()
}
