//! The JSON Schema of job files, and the key that it gives for each flag.

use std::collections::BTreeMap;

use clap::Args;
use schemars::{Schema, generate::SchemaSettings, transform::RecursiveTransform};
use serde_json::{Value, json};

use super::format::JobFile;
use crate::options::Options;

/// The schema. A key that has a flag names it in `x-flag`.
pub fn json_schema() -> Value {
    let command = Options::augment_args(clap::Command::new(""));
    let adapt = move |schema: &mut Schema| {
        let Some(schema) = schema.as_object_mut() else {
            return;
        };
        // TOML has no null, and an unset option has no value to suggest.
        schema.remove("default");
        for (keyword, null) in [
            ("type", json!("null")),
            ("anyOf", json!({ "type": "null" })),
        ] {
            if let Some(Value::Array(choices)) = schema.get_mut(keyword) {
                choices.retain(|choice| *choice != null);
            }
        }
        if schema.contains_key("properties") {
            schema.insert("additionalProperties".to_owned(), json!(false));
        }
        let option = schema.remove("x-option").unwrap_or_default();
        let flag = command
            .get_arguments()
            .find(|flag| option == flag.get_id().as_str())
            .and_then(clap::Arg::get_long);
        if let Some(Value::String(text)) = schema.get_mut("description") {
            let like = flag
                .map(|flag| format!(" Like `--{flag}`."))
                .unwrap_or_default();
            *text = format!("{}.{like}", text.trim_end_matches('.').replace('\n', " "));
        }
        schema.extend(flag.map(|flag| ("x-flag".to_owned(), json!(flag))));
    };
    let generator = SchemaSettings::draft2020_12()
        .with_transform(RecursiveTransform(adapt))
        .into_generator();
    generator.into_root_schema_for::<JobFile>().to_value()
}

/// The dotted key of each flag within a job.
pub fn keys_of_flags() -> BTreeMap<String, String> {
    let root = json_schema();
    let mut keys = BTreeMap::<String, String>::new();
    let mut next = vec![(Vec::new(), &root["$defs"]["job"])];
    while let Some((path, schema)) = next.pop() {
        if let Some(flag) = schema["x-flag"].as_str() {
            keys.entry(flag.to_owned()).or_insert(path.join("."));
        }
        let referred = schema["$ref"]
            .as_str()
            .and_then(|pointer| root.pointer(&pointer[1..]));
        // The keys within `alternatives` repeat those of `resources`.
        let items = schema.get("items").filter(|_| path != ["alternatives"]);
        next.extend(
            schema["anyOf"]
                .as_array()
                .into_iter()
                .flatten()
                .chain(referred)
                .chain(items)
                .map(|one| (path.clone(), one)),
        );
        let properties = schema["properties"].as_object().into_iter().flatten();
        next.extend(properties.map(|(key, one)| ([&path[..], &[key.as_str()]].concat(), one)));
    }
    keys
}
