//! Compiles the .proto files without protoc, and keeps their descriptors for reflection and for the test
//! that enumerates every method.

use std::{collections::BTreeMap, env, error::Error, fs, path::PathBuf};

use prost_types::FileDescriptorSet;

const FILES: [&str; 12] = [
    "millgrid/v1/spec.proto",
    "millgrid/v1/exec.proto",
    "millgrid/v1/jobs.proto",
    "millgrid/v1/queues.proto",
    "millgrid/v1/workers.proto",
    "millgrid/v1/cluster.proto",
    "millgrid/v1/identity.proto",
    "millgrid/internal/v1/command.proto",
    "millgrid/internal/v1/relay.proto",
    "millgrid/internal/v1/peer.proto",
    "millgrid/internal/v1/snapshot.proto",
    "millgrid/internal/v1/history.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(FILES, ["proto"])?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out.join("descriptors.bin"), prost::Message::encode_to_vec(&descriptors))?;
    fs::write(out.join("methods.rs"), methods(&descriptors)?)?;
    let grpc = env::var_os("CARGO_FEATURE_GRPC").is_some();
    tonic_prost_build::configure()
        .build_client(grpc)
        .build_server(grpc)
        .bytes(".")
        .btree_map(".")
        .compile_fds(descriptors)?;
    Ok(())
}

/// The rows of `src/methods.rs`.
fn methods(descriptors: &FileDescriptorSet) -> Result<String, String> {
    let (calls, answers) = (variants(descriptors, "CallRequest"), variants(descriptors, "CallResponse"));
    let mut rows = String::new();
    let public = descriptors.file.iter().filter(|file| file.package() == "millgrid.v1");
    for service in public.flat_map(|file| &file.service) {
        for method in service.method.iter().filter(|method| !method.server_streaming()) {
            let Some(call) = calls.get(method.input_type()) else { continue };
            let output = method.output_type();
            let answer = answers.get(output).ok_or_else(|| format!("{output} has no number in CallResponse"))?;
            rows += &format!("\"/millgrid.v1.{}/{}\" {call} -> {answer};\n", service.name(), method.name());
        }
    }
    Ok(format!("methods! {{\n{rows}[{}] }}", answers.into_values().collect::<Vec<_>>().join(" ")))
}

/// The Rust names of the variants in a message's `oneof`, by the type that each carries.
fn variants<'a>(descriptors: &'a FileDescriptorSet, name: &str) -> BTreeMap<&'a str, String> {
    let messages = descriptors.file.iter().flat_map(|file| &file.message_type);
    let fields = messages.filter(|message| message.name() == name).flat_map(|message| &message.field);
    let capital = |word: &str| word[..1].to_uppercase() + &word[1..];
    fields.map(|field| (field.type_name(), field.name().split('_').map(capital).collect::<String>())).collect()
}
