//! Serde's view of a [`Field`]. Unlike `toml`'s own deserializer, it expands variables, keeps numbers as they are written
//! and tables in their order, and suggests a key for a misspelt one.

use std::fmt::Display;

use cli_base::failure::Failure;
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, IntoDeserializer, Visitor};
use serde_json::Value;
use toml::de::DeValue;

use super::{
    document::{Field, kind},
    schema::keys_of_flags,
};

/// A struct's field of this name gets all keys that its other fields don't. `#[serde(flatten)]` would lose their positions.
const FLATTENED: &str = "shared";
/// The tables whose keys can contain variables.
const PATH_TABLES: [&str; 2] = ["inputs", "outputs"];
/// Levels of lists and tables in a value of a job file's sweep.
const MAX_NESTING: usize = 100;

/// Reads a value of the file.
pub fn read<T: DeserializeOwned>(field: &Field<'_>) -> Result<T, Failure> {
    T::deserialize(field).map_err(|error| error.at(field))
}

/// A mistake in the file. The innermost value that sees it adds its position.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("{0}")]
    Bare(String),
    #[error(transparent)]
    Located(#[from] Failure),
}

impl ReadError {
    fn at(self, field: &Field<'_>) -> Failure {
        match self {
            Self::Bare(message) => field.wrong(message),
            Self::Located(failure) => failure,
        }
    }
}

impl de::Error for ReadError {
    fn custom<T: Display>(message: T) -> Self {
        Self::Bare(message.to_string())
    }
}

type Read<T> = Result<T, ReadError>;
type Names = &'static [&'static str];

impl<'de> Deserializer<'de> for &Field<'_> {
    type Error = ReadError;

    serde::forward_to_deserialize_any! {
        i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit unit_struct tuple tuple_struct identifier
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Read<V::Value> {
        visitor.visit_string(self.text()?)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Read<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Read<V::Value> {
        visitor.visit_some(self)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Read<V::Value> {
        let value = self.value.get_ref();
        visitor.visit_bool(
            value
                .as_bool()
                .ok_or_else(|| self.wrong(format!("{} instead of true or false", kind(value))))?,
        )
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Read<V::Value> {
        let text = match (name, self.value.get_ref()) {
            ("Word", _) => self.word()?,
            ("Json", _) => json(self, 0)?,
            ("Verbatim", DeValue::String(text)) => text.to_string(),
            _ => return visitor.visit_newtype_struct(self),
        };
        visitor.visit_newtype_struct(text.into_deserializer())
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Read<V::Value> {
        Children::visit(self.items()?, false, |items| visitor.visit_seq(items))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Read<V::Value> {
        Children::visit(
            self.entries()?,
            PATH_TABLES.contains(&self.key),
            |entries| visitor.visit_map(entries),
        )
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        keys: Names,
        visitor: V,
    ) -> Read<V::Value> {
        let own = keys.strip_suffix(&[FLATTENED]).unwrap_or(keys);
        let (mut entries, others): (Vec<_>, Vec<_>) = self
            .entries()?
            .into_iter()
            .partition(|field| own.contains(&field.key));
        if own != keys {
            let mut rest = self.clone();
            (rest.key, rest.taken) = (FLATTENED, own);
            entries.push(rest);
        } else if let Some(unknown) = others.first() {
            let failure = unknown.unknown(&[self.taken, keys].concat());
            // The user may have written a flag's name.
            let key = keys_of_flags()
                .remove(&unknown.key.replace('_', "-"))
                .filter(|key| key != unknown.key && keys.contains(&"resources"));
            return Err(match key {
                Some(key) => failure.hint(format!("did you mean `{key}`?")),
                None => failure,
            }
            .into());
        }
        Children::visit(entries, false, |entries| visitor.visit_map(entries))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: Names,
        visitor: V,
    ) -> Read<V::Value> {
        let shape = match self.value.get_ref() {
            DeValue::Array(_) => "List",
            DeValue::Table(_) => "Table",
            DeValue::Boolean(_) => "Flag",
            DeValue::String(_) => "Text",
            _ => "Other",
        };
        let mut variant = self.clone();
        variant.key = if variants.contains(&shape) {
            shape
        } else {
            variants[variants.len() - 1]
        };
        visitor.visit_enum(&variant)
    }
}

impl<'de> de::EnumAccess<'de> for &Field<'_> {
    type Error = ReadError;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Read<(S::Value, Self)> {
        seed.deserialize(self.key.into_deserializer())
            .map(|variant| (variant, self))
    }
}

impl<'de> de::VariantAccess<'de> for &Field<'_> {
    type Error = ReadError;

    fn unit_variant(self) -> Read<()> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Read<S::Value> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Read<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, keys: Names, visitor: V) -> Read<V::Value> {
        self.deserialize_struct("", keys, visitor)
    }
}

/// The elements of a list or the entries of a table.
struct Children<'d, I> {
    rest: I,
    current: Option<Field<'d>>,
    expands_keys: bool,
}

impl<'d, I: Iterator<Item = Field<'d>>> Children<'d, I> {
    /// An error gets the position of the child that was being read.
    fn visit<T>(
        fields: impl IntoIterator<IntoIter = I>,
        expands_keys: bool,
        visit: impl FnOnce(&mut Self) -> Read<T>,
    ) -> Read<T> {
        let mut children = Self {
            rest: fields.into_iter(),
            current: None,
            expands_keys,
        };
        visit(&mut children).map_err(|error| match &children.current {
            Some(field) => error.at(field).into(),
            None => error,
        })
    }
}

impl<'de, 'd, I: Iterator<Item = Field<'d>>> de::SeqAccess<'de> for Children<'d, I> {
    type Error = ReadError;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Read<Option<S::Value>> {
        self.current = self.rest.next();
        self.current
            .as_ref()
            .map(|field| seed.deserialize(field))
            .transpose()
    }
}

impl<'de, 'd, I: Iterator<Item = Field<'d>>> de::MapAccess<'de> for Children<'d, I> {
    type Error = ReadError;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Read<Option<S::Value>> {
        self.current = self.rest.next();
        let Some(Field { key, vars, .. }) = self.current else {
            return Ok(None);
        };
        let key = if self.expands_keys {
            vars.fill(key).map_err(ReadError::Bare)?
        } else {
            key.to_owned()
        };
        seed.deserialize(key.into_deserializer()).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Read<S::Value> {
        seed.deserialize(
            self.current
                .as_ref()
                .expect("serde reads a key before its value"),
        )
    }
}

/// The same value in JSON, with numbers as they are written; it is inside `depth` lists and tables.
fn json(field: &Field<'_>, depth: usize) -> Result<String, Failure> {
    if depth > MAX_NESTING {
        return Err(field.wrong(format!(
            "the value is nested more than {MAX_NESTING} levels deep"
        )));
    }
    let json = |field: &Field<'_>| json(field, depth + 1);
    Ok(match field.value.get_ref() {
        DeValue::Boolean(value) => value.to_string(),
        DeValue::Integer(_) | DeValue::Float(_) => {
            let word = field.word()?;
            word.parse::<Value>()
                .map_err(|_| field.wrong("JSON has no such number; put it in quotes"))?;
            word
        }
        DeValue::Array(_) => {
            format!(
                "[{}]",
                field
                    .items()?
                    .map(|item| json(&item))
                    .collect::<Result<Vec<_>, _>>()?
                    .join(",")
            )
        }
        DeValue::Table(_) => {
            let member =
                |entry: Field<'_>| Ok(format!("{}:{}", Value::from(entry.key), json(&entry)?));
            format!(
                "{{{}}}",
                field
                    .entries()?
                    .into_iter()
                    .map(member)
                    .collect::<Result<Vec<_>, Failure>>()?
                    .join(",")
            )
        }
        DeValue::String(_) | DeValue::Datetime(_) => Value::String(field.word()?).to_string(),
    })
}
