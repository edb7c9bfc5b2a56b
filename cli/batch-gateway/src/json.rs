//! JSON as AWS's protocols have it: members in camel case, and no nulls.

use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Map, Value};

use super::error::{ApiError, ApiResult, ErrorKind, invalid, unsupported};

/// Declares structures of the API. Every member may be absent, and one that isn't declared is refused by name.
macro_rules! shapes {
    ($($item:item)*) => {$(
        #[derive(Clone, Default, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(default, deny_unknown_fields, rename_all = "camelCase")]
        $item
    )*};
}
pub(super) use shapes;

/// Reads a request, or a document that [`encode`] wrote.
pub fn decode<T: DeserializeOwned>(body: &[u8]) -> ApiResult<T> {
    serde_path_to_error::deserialize(parse_object(body)?).map_err(|error| {
        let field = error.path().to_string();
        let problem = error.inner().to_string();
        if problem.starts_with("unknown field") {
            unsupported(&field, "leave it out")
        } else {
            invalid(&field, &format!("is invalid: {problem}"))
        }
    })
}

fn parse_object(body: &[u8]) -> ApiResult<Value> {
    let mut members: Map<String, Value> =
        serde_json::from_slice(if body.is_empty() { b"{}" } else { body }).map_err(|error| {
            ApiError::new(
                ErrorKind::Invalid,
                format!("the body is not a JSON object: {error}"),
            )
        })?;
    // Engines send `{}` for features that they don't use.
    members.retain(|_, value| !value.as_object().is_some_and(Map::is_empty));
    let mut object = Value::Object(members);
    remove_nulls(&mut object);
    Ok(object)
}

pub fn encode(mut value: Value) -> Vec<u8> {
    remove_nulls(&mut value);
    serde_json::to_vec(&value).expect("a value is valid JSON")
}

/// The members of `base`, with those of the object `more` added. A null in `more` removes the member.
pub fn extended(base: &impl Serialize, more: Value) -> Value {
    let mut base = serde_json::json!(base);
    if let (Some(members), Value::Object(more)) = (base.as_object_mut(), more) {
        members.extend(more);
    }
    base
}

fn remove_nulls(value: &mut Value) {
    if let Value::Object(members) = value {
        members.retain(|_, member| !member.is_null());
        members.values_mut().for_each(remove_nulls);
    } else if let Value::Array(items) = value {
        items.iter_mut().for_each(remove_nulls);
    }
}
