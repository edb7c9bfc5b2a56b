//! As much of JSON Schema (draft 2020-12) as the schema of job files is written in.

use regex_automata::meta::Regex;
use serde_json::{Map, Value};

/// Whether a schema, part of `root`, takes a value. A keyword that isn't known here is a mistake of the schema's.
pub fn takes(root: &Value, schema: &Value, value: &Value) -> bool {
    let Some(schema) = schema.as_object() else {
        return schema.as_bool().unwrap();
    };
    schema
        .iter()
        .all(|(keyword, rule)| keyword_takes(root, schema, (keyword, rule), value))
}

fn keyword_takes(
    root: &Value,
    schema: &Map<String, Value>,
    (keyword, rule): (&str, &Value),
    value: &Value,
) -> bool {
    let takes = |schema: &Value, value: &Value| takes(root, schema, value);
    let object = value.as_object();
    let list = value.as_array();
    let text = value.as_str();
    let number = value.as_f64();
    let limit = rule.as_f64().unwrap_or_default();
    let any = rule.as_array().map(Vec::as_slice).unwrap_or_default();
    let known = |schema: &Map<String, Value>, key: &str| {
        schema
            .get("properties")
            .is_some_and(|all| all.get(key).is_some())
    };
    match keyword {
        "$schema" | "$defs" | "title" | "description" | "x-flag" => true,
        "$ref" => takes(referred(root, rule), value),
        "type" if rule.is_array() => any.iter().any(|one| is_a(value, one.as_str().unwrap())),
        "type" => is_a(value, rule.as_str().unwrap()),
        "const" => value == rule,
        "enum" => any.contains(value),
        "anyOf" => any.iter().any(|one| takes(one, value)),
        "oneOf" => any.iter().filter(|one| takes(one, value)).count() == 1,
        "not" => !takes(rule, value),
        "pattern" => {
            text.is_none_or(|text| Regex::new(rule.as_str().unwrap()).unwrap().is_match(text))
        }
        "minLength" => text.is_none_or(|text| text.chars().count() as f64 >= limit),
        "minimum" => number.is_none_or(|number| number >= limit),
        "maximum" => number.is_none_or(|number| number <= limit),
        "exclusiveMinimum" => number.is_none_or(|number| number > limit),
        "items" => list.is_none_or(|list| list.iter().all(|item| takes(rule, item))),
        "minItems" => list.is_none_or(|list| list.len() as f64 >= limit),
        "maxItems" => list.is_none_or(|list| list.len() as f64 <= limit),
        "required" => object.is_none_or(|object| {
            any.iter()
                .all(|key| object.contains_key(key.as_str().unwrap()))
        }),
        "minProperties" => object.is_none_or(|object| object.len() as f64 >= limit),
        "properties" => object.is_none_or(|object| {
            object
                .iter()
                .all(|(key, one)| rule.get(key).is_none_or(|rule| takes(rule, one)))
        }),
        "propertyNames" => object.is_none_or(|object| {
            object
                .keys()
                .all(|key| takes(rule, &Value::from(key.as_str())))
        }),
        "additionalProperties" => object.is_none_or(|object| {
            let mut others = object.iter().filter(|(key, _)| !known(schema, key));
            others.all(|(_, one)| takes(rule, one))
        }),
        "dependentRequired" => object.is_none_or(|object| {
            let needs = |(key, needed): (&String, &Value)| {
                !object.contains_key(key)
                    || needed
                        .as_array()
                        .unwrap()
                        .iter()
                        .all(|one| object.contains_key(one.as_str().unwrap()))
            };
            rule.as_object().unwrap().iter().all(needs)
        }),
        other => panic!("the keyword `{other}` isn't known here"),
    }
}

fn referred<'s>(root: &'s Value, path: &Value) -> &'s Value {
    let path = path.as_str().unwrap();
    root.pointer(path.strip_prefix('#').unwrap())
        .unwrap_or_else(|| panic!("{path} leads nowhere"))
}

fn is_a(value: &Value, kind: &str) -> bool {
    match kind {
        "object" => value.is_object(),
        "array" => value.is_array(),
        "string" => value.is_string(),
        "boolean" => value.is_boolean(),
        "number" => value.is_number(),
        "integer" => value.as_f64().is_some_and(|number| number.fract() == 0.0),
        other => panic!("there is no type `{other}`"),
    }
}
