//! Messages from the words of a line, by the names and types in the .proto files: a new command or field needs no code here.

use std::sync::LazyLock;

use prost::Message;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, ReflectMessage, Value,
};
use proto::{
    internal::{Command, Request, command},
    v1::Machine,
};

use super::line::{hash, milliseconds, positions};

static PROTOS: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(proto::DESCRIPTORS).unwrap());

/// The endings of a field's name that a word may leave out.
const ENDINGS: [&str; 10] = [
    "",
    "_nanos",
    "_id",
    "_ms",
    "_limit_ms",
    "_milli",
    "_mib",
    "_gib",
    "_hash",
    "_only",
];

/// The fields that a word stands for in a message without a field of its own name.
fn synonyms(word: &str) -> &'static [&'static str] {
    match word {
        "checkpoint" => &["has_checkpoint"],
        "disk" => &["full_disk"],
        "for" => &["lifetime"],
        "jobs" => &["keep_jobs"],
        "max-cpus" => &["max_cpu"],
        "mem" => &["memory"],
        "name" => &["pool", "machine", "worker"],
        "new" => &["create"],
        "of" => &["owner", "subject"],
        "outputs" => &["has_outputs"],
        "price" => &["prices"],
        "to" => &["version"],
        _ => &[],
    }
}

/// The command whose message has this name, if there is one.
pub fn command(name: &str, words: &[&str], request: Option<Request>) -> Option<command::Command> {
    let all = PROTOS
        .get_message_by_name("millgrid.internal.v1.Command")
        .unwrap();
    let variant = all
        .fields()
        .find(|field| field.kind().as_message().unwrap().name() == name)?;
    let mut asked = filled(variant.kind().as_message().unwrap().clone(), words);
    if let Some(request) = request {
        asked
            .get_field_by_name_mut("request")
            .unwrap()
            .as_message_mut()
            .unwrap()
            .transcode_from(&request)
            .unwrap();
    }
    let mut whole = DynamicMessage::new(all);
    whole.set_field(&variant, Value::Message(asked));
    whole.transcode_to::<Command>().unwrap().command
}

/// The message with this full name. A later word overrides an earlier one, and a word without a field panics.
pub fn message<M: Message + Default>(name: &str, words: &[&str]) -> M {
    filled(PROTOS.get_message_by_name(name).unwrap(), words)
        .transcode_to()
        .unwrap()
}

fn filled(kind: MessageDescriptor, words: &[&str]) -> DynamicMessage {
    let mut message = DynamicMessage::new(kind);
    for &word in words {
        let (key, text) = word.split_once('=').unwrap_or((word, "yes"));
        let is_set = set(&mut message, key, text)
            || synonyms(key).iter().any(|key| set(&mut message, key, text));
        assert!(
            is_set,
            "{} has no field for `{word}`",
            message.descriptor().name()
        );
    }
    message
}

/// Sets a field of the message, or else of one of its parts; returns whether there is such a field.
fn set(message: &mut DynamicMessage, key: &str, text: &str) -> bool {
    let kind = message.descriptor();
    if let Some(field) = field_of(&kind, key) {
        message.set_field(&field, value(&field, text));
        return true;
    }
    let has_it = |part: &FieldDescriptor| {
        part.kind()
            .as_message()
            .is_some_and(|part| field_of(part, key).is_some())
    };
    let part = kind
        .fields()
        .find(|part| part.supports_presence() && part.name() != "request" && has_it(part));
    part.is_some_and(|part| {
        set(
            message.get_field_mut(&part).as_message_mut().unwrap(),
            key,
            text,
        )
    })
}

fn field_of(kind: &MessageDescriptor, key: &str) -> Option<FieldDescriptor> {
    let name = key.replace('-', "_");
    ENDINGS
        .iter()
        .find_map(|ending| kind.get_field_by_name(&format!("{name}{ending}")))
}

fn value(field: &FieldDescriptor, text: &str) -> Value {
    match field.kind() {
        Kind::Message(entry) if field.is_map() => {
            let keys = entry.map_entry_key_field();
            let values = entry.map_entry_value_field();
            let pairs = text.split(',').map(|pair| pair.split_once(':').unwrap());
            Value::Map(
                pairs
                    .map(|(key, text)| {
                        (one(&keys, key).into_map_key().unwrap(), one(&values, text))
                    })
                    .collect(),
            )
        }
        _ if field.is_list() => Value::List(text.split(',').map(|text| one(field, text)).collect()),
        _ => one(field, text),
    }
}

fn one(field: &FieldDescriptor, text: &str) -> Value {
    match field.kind() {
        Kind::Bool => Value::Bool(text == "yes"),
        Kind::Uint64 if field.name().ends_with("_ms") => Value::U64(milliseconds(text)),
        Kind::Uint64 if field.name().ends_with("cpu_milli") => {
            Value::U64(text.parse::<u64>().unwrap() * 1000)
        }
        Kind::Uint64 | Kind::Fixed64 => Value::U64(text.parse().unwrap()),
        Kind::Uint32 | Kind::Fixed32 => Value::U32(text.parse().unwrap()),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => Value::I64(text.parse().unwrap()),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Value::I32(text.parse().unwrap()),
        Kind::Float | Kind::Double => panic!("the rules compute with integers"),
        Kind::String => Value::String(text.to_owned()),
        Kind::Bytes => Value::Bytes(hash(text)),
        Kind::Enum(kind) => {
            let name = format!(
                "{}_{}",
                kind.default_value().name().rsplit_once('_').unwrap().0,
                text.to_uppercase()
            );
            Value::EnumNumber(kind.get_value_by_name(&name).unwrap().number())
        }
        Kind::Message(kind) => {
            let mut part = DynamicMessage::new(kind.clone());
            let machine = || Machine {
                id: text.to_owned(),
                boot: String::new(),
                host: format!("host-{text}"),
            };
            match kind.name() {
                "OrdinalRange" => part.transcode_from(&positions(text)[0]).unwrap(),
                "Duration" => {
                    part.set_field_by_name("seconds", Value::I64(milliseconds(text) as i64 / 1_000))
                }
                "Machine" => part.transcode_from(&machine()).unwrap(),
                _ => {
                    for (field, text) in kind.fields().zip(text.split_terminator(':')) {
                        part.set_field(&field, value(&field, text));
                    }
                }
            }
            Value::Message(part)
        }
    }
}
