//! The machine's NVIDIA GPUs: their device nodes and their model.

use std::{
    collections::BTreeSet,
    io,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

/// The worker label that names the model.
pub const MODEL_LABEL: &str = "gpu_model";
/// Initializing eight GPUs takes tens of seconds; a broken one can block `nvidia-smi` for ever.
const TIMEOUT: Duration = Duration::from_secs(90);
/// Words that NVIDIA puts before a model.
const BRANDS: [&str; 5] = ["nvidia", "tesla", "geforce", "quadro", "grid"];

/// Makes the driver create its device nodes, and returns the model that all GPUs have.
///
/// The driver creates the nodes on first use, through a setuid program that a task's sandbox doesn't allow.
pub fn initialize() -> Option<String> {
    let names = run("nvidia-smi", &["--query-gpu=name", "--format=csv,noheader"])?;
    run(
        "nvidia-modprobe",
        &["--unified-memory", "--create-nvidia-device-file=0"],
    );
    common_model(&names)
}

/// The output of a program; `None` if it is missing, fails or times out.
fn run(program: &str, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new(program);
    let mut child = command
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .ok()?;
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        match child.try_wait().ok()? {
            Some(status) if status.success() => {
                return io::read_to_string(child.stdout.take()?).ok();
            }
            Some(_) => return None,
            None => std::thread::sleep(Duration::from_millis(10)),
        }
    }
    // A process that is stuck in the driver doesn't end, so it isn't waited for.
    child.kill().ok();
    None
}

/// `None` for a mix of models, since a task can get any of the GPUs.
fn common_model(names: &str) -> Option<String> {
    let mut models: BTreeSet<String> = names.lines().map(short_name).collect();
    models
        .pop_first()
        .filter(|model| models.is_empty() && !model.is_empty())
}

/// The model as Slurm sites write it: `a100` for `NVIDIA A100-SXM4-40GB`.
fn short_name(name: &str) -> String {
    let name = name.to_ascii_lowercase();
    let words = name.split(|letter: char| !letter.is_ascii_alphanumeric());
    let words: Vec<&str> = words
        .filter(|word| !word.is_empty() && !BRANDS.contains(word))
        .collect();
    match words
        .iter()
        .position(|word| word.contains(|letter: char| letter.is_ascii_digit()))
    {
        Some(at) if words[at].starts_with(|letter: char| letter.is_ascii_alphabetic()) => {
            words[at].to_owned()
        }
        Some(at) => {
            let variant = words[at + 1..]
                .iter()
                .take_while(|word| ["ti", "super", "ada"].contains(*word))
                .count();
            words[..=at + variant].concat()
        }
        None => words.concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn models_get_their_short_names() {
        for (name, short) in [
            ("Tesla T4", "t4"),
            ("NVIDIA T4G", "t4g"),
            ("NVIDIA A10G", "a10g"),
            ("NVIDIA L4", "l4"),
            ("NVIDIA L40S", "l40s"),
            ("Tesla V100-SXM2-16GB", "v100"),
            ("NVIDIA A100-SXM4-40GB", "a100"),
            ("NVIDIA H100 80GB HBM3", "h100"),
            ("NVIDIA RTX A6000", "a6000"),
            ("NVIDIA RTX PRO 6000 Blackwell Server Edition", "rtxpro6000"),
            ("NVIDIA RTX 6000 Ada Generation", "rtx6000ada"),
            ("NVIDIA GeForce GTX 1080 Ti", "gtx1080ti"),
            ("NVIDIA TITAN V", "titanv"),
        ] {
            assert_eq!(short_name(name), short);
        }
    }

    #[test]
    fn only_equal_gpus_have_a_model() {
        assert_eq!(
            common_model("NVIDIA A100-SXM4-40GB\nNVIDIA A100 80GB PCIe\n").as_deref(),
            Some("a100")
        );
        for names in ["Tesla T4\nNVIDIA L4\n", "", "\n"] {
            assert_eq!(common_model(names), None);
        }
    }
}
