//! The sizes of Fargate's tasks, which `--pool` takes in place of an instance type.

use cli_base::grammar::Malformed;

/// The beginning of every size's name.
pub const PREFIX: &str = "fargate";

/// Parses a size such as `fargate-4cpu-16G`.
pub fn size(text: &str) -> Result<String, Malformed> {
    let parts = text
        .strip_prefix("fargate-")
        .and_then(|rest| rest.strip_suffix(['G', 'g'])?.split_once("cpu-"));
    let (vcpus, gib) = parts.ok_or_else(|| {
        Malformed::new(format!(
            "`{text}` is not a Fargate size, such as `fargate-4cpu-16G`"
        ))
    })?;
    let offered: Vec<u32> = match vcpus {
        "1" => (2..=8).collect(),
        "2" => (4..=16).collect(),
        "4" => (8..=30).collect(),
        "8" => (16..=60).step_by(4).collect(),
        "16" => (32..=120).step_by(8).collect(),
        "32" => vec![60, 120, 244],
        // Fargate also has fractions of a vCPU, on which a job with the default of one CPU wouldn't fit.
        _ => {
            return Err(Malformed::new(
                "a Fargate worker has 1, 2, 4, 8, 16 or 32 CPUs",
            ));
        }
    };
    let offered: Vec<String> = offered.iter().map(u32::to_string).collect();
    if !offered.iter().any(|valid| valid == gib) {
        return Err(Malformed::new(format!(
            "Fargate offers {vcpus}cpu only with {} GiB",
            offered.join(", ")
        )));
    }
    Ok(format!("{PREFIX}-{vcpus}cpu-{gib}G"))
}
