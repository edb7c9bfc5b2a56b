//! The options of `sbatch`, `srun` and `scancel` that don't work here, for `--help`. All others do.

/// Ignored by both `sbatch` and `srun`.
const OF_JOBS: &str = "acctg-freq bb bbf cluster-constraint clusters container contiguous core-spec cores-per-socket cpu-freq \
    deadline delay-boot extra-node-info gpu-bind gpu-freq gres-flags hint mail-type mail-user mcs-label mem-bind network \
    no-kill nodefile ntasks-per-core ntasks-per-socket oversubscribe power priority profile qos reboot reservation \
    sockets-per-node spread-job switches thread-spec threads-per-core time-min tres-bind tres-per-task use-min-nodes";
const OF_SBATCH: &str = "batch cluster container-id export-file extra get-user-env gid kill-on-invalid-dep oom-kill-step \
    resv-ports segment stepmgr uid";
const OF_SRUN: &str = "accel-bind bcast bcast-exclude compress cpu-bind epilog het-group immediate interactive launch-cmd \
    msg-timeout no-allocate overlap prolog send-libs slurmd-debug task-epilog task-prolog threads unbuffered whole x11";
/// The names in one line of the help.
const NAMES_PER_LINE: usize = 6;

/// The last paragraphs of a command's help.
pub fn help(program: &str) -> String {
    let (ignored, refused) = match program {
        "sbatch" => (format!("{OF_JOBS} {OF_SBATCH}"), ""),
        "srun" => (format!("{OF_JOBS} {OF_SRUN}"), "multi-prog"),
        "scancel" => ("ctld hurry".to_owned(), "cron interactive sibling"),
        _ => return String::new(),
    };
    paragraph("Ignored", &ignored) + &paragraph("Refused", refused)
}

fn paragraph(title: &str, names: &str) -> String {
    let mut options: Vec<String> = names
        .split_whitespace()
        .map(|name| format!("--{name}"))
        .collect();
    if options.is_empty() {
        return String::new();
    }

    options.sort();
    let lines: Vec<String> = options
        .chunks(NAMES_PER_LINE)
        .map(|line| line.join(" "))
        .collect();
    format!("\n\n{title}:\n  {}", lines.join("\n  "))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use submission::sbatch::SYNTAX;

    use super::*;
    use crate::slurm::batch::{BatchRequest, Streams};

    /// The options that `sbatch` applies before it builds a job.
    const OF_THE_COMMAND: &str =
        "ignore-pbs parsable quiet test-only verbose wait wait-all-nodes wrap";

    /// Whether an option is left over. One whose value is refused has been read.
    fn is_ignored(option: &str) -> bool {
        let name = option.split([',', '=', '?']).next().unwrap();
        let value = if option.ends_with('=') { "=1" } else { "" };

        let mut given = SYNTAX.parse(vec![format!("--{name}{value}")]).unwrap();
        given.pass(OF_THE_COMMAND);
        let request = BatchRequest::new(&mut given, "job", Streams::Files);
        request.is_ok() && given.get(name).is_some()
    }

    #[test]
    fn the_help_names_exactly_the_options_that_sbatch_ignores() {
        let ignored: BTreeSet<&str> = SYNTAX
            .options
            .split_whitespace()
            .filter(|option| is_ignored(option))
            .filter_map(|option| option.split([',', '=', '?']).next())
            .collect();

        let named = OF_JOBS
            .split_whitespace()
            .chain(OF_SBATCH.split_whitespace());
        assert_eq!(ignored, named.collect::<BTreeSet<_>>());
    }
}
