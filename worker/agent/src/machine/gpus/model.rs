//! The name of a GPU's model, as jobs ask for it.

use std::collections::BTreeSet;

/// The worker label that names the model.
pub const LABEL: &str = "gpu_model";
/// Words that NVIDIA puts before a model.
const BRANDS: [&str; 5] = ["nvidia", "tesla", "geforce", "quadro", "grid"];

/// `None` for a mix of models, since a task can get any of the GPUs.
pub fn common<'a>(names: impl Iterator<Item = &'a str>) -> Option<String> {
    let mut models: BTreeSet<String> = names.map(short_name).collect();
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
            common("NVIDIA A100-SXM4-40GB\nNVIDIA A100 80GB PCIe\n".lines()).as_deref(),
            Some("a100")
        );
        for names in ["Tesla T4\nNVIDIA L4\n", "", "\n"] {
            assert_eq!(common(names.lines()), None);
        }
    }
}
