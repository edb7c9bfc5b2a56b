//! Slurm's options for a job. `sbatch`, `srun` and `submit` all read them here.

pub mod getopt;
mod header;
pub mod pbs;
mod placement;
mod request;
mod shape;
pub mod variables;

use cli_base::{failure::Failure, grammar::needs::DEFAULT_CPU_MILLI};

pub use self::{
    header::{Header, SYNTAX},
    placement::Placement,
    request::{OptionError, Request, hosts, read, without_brackets},
    shape::{GPU_MODEL_LABEL, Shape},
};
use super::options::Options;

/// The request of a script's `#SBATCH` lines for `submit`, with a warning that names the ignored options; `None` if the
/// script has no such lines.
pub fn of_script(name: &str, head: &str) -> Result<Option<(Request, Option<String>)>, Failure> {
    let Some(mut header) = Header::read(name, head)? else {
        return Ok(None);
    };
    let request = Request::take(&mut header.given).map_err(|invalid| header.failure(&invalid))?;
    let ignored: Vec<String> = header
        .given
        .names()
        .map(|option| format!("--{option}"))
        .collect();
    let names_log_file = ignored
        .iter()
        .any(|option| option == "--output" || option == "--error");
    let advice = if names_log_file {
        "; `millgrid logs JOB` prints the output"
    } else {
        ""
    };
    let note = (!ignored.is_empty()).then(|| {
        format!(
            "`{name}`: these options of its #SBATCH lines have no meaning here: {}{advice}",
            ignored.join(", ")
        )
    });
    Ok(Some((request, note)))
}

/// Completes the final options of a job whose script has `#SBATCH` lines, and returns what is left to ask the grid. The
/// submitter's own queue, cpus and memory override the header's.
pub fn complete(options: &mut Options, shape: Shape, mut placement: Placement) -> Placement {
    let shape = shape.fit(options);
    if options.queue.is_some() {
        placement.partitions.clear();
    }
    placement.all_cpus &= options.resources.cpus == shape.cpu_milli;
    placement.all_memory &= options.resources.mem.is_none();
    if options.resources.mem.is_none() {
        options.resources.mem = shape.memory(
            options.resources.cpus.unwrap_or(DEFAULT_CPU_MILLI),
            options.resources.gpus.unwrap_or_default(),
        );
        placement.shape = shape;
    }
    let env = variables::basic(options, &shape);
    *options = std::mem::take(options).over(Options {
        env,
        ..Options::default()
    });
    placement
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cli_base::grammar::pairs::Variable;
    use proto::v1::{Constraint, Launch};

    use super::*;

    const SCRIPT: &str = "#!/bin/bash
#SBATCH --job-name=fit{job} --array=[0-99:3%10]
#SBATCH -c 4 --mem=4000   # each
#SBATCH -t1-12 --nice
##SBATCH --mem=1G
# SBATCH --mem=1G

#SBATCH --nodes=1 --ntasks 1 -p long --out='a b'
#SBATCH --dependency=afterok:41:42,afterany:43,singleton
#SBATCH -p short,gpu --exclusive --mail-type=END -x n[1-2] --constraint=
module load x
#SBATCH --mem=9G
";

    #[test]
    fn what_means_the_same_is_read_and_the_rest_is_named() {
        let (
            Request {
                options, placement, ..
            },
            note,
        ) = of_script("job.sh", SCRIPT).unwrap().unwrap();
        assert_eq!(options.name.as_deref(), Some("fit{{job}}"));
        assert_eq!(
            (
                options.resources.cpus,
                options.resources.mem,
                options.priority
            ),
            (Some(4000), Some(4000), Some(-100))
        );
        assert_eq!(options.time, Some(Duration::from_secs(36 * 3600)));
        let array = options.tasks.array.unwrap();
        assert_eq!(
            (
                array.ranges[0].last,
                array.ranges[0].step,
                array.max_running
            ),
            (99, 3, Some(10))
        );
        assert_eq!((options.after.len(), options.after_any.len()), (2, 1));
        assert_eq!(
            (placement.partitions.join(" "), placement.excluded.join(" ")),
            ("short gpu".into(), "n1 n2".into())
        );
        assert!(placement.singleton);
        assert!(placement.all_cpus);
        let note = note.unwrap();
        assert!(note.contains(": --mail-type, --output;"), "{note}");
        assert!(
            of_script("job.sh", "#!/bin/sh\necho\n#SBATCH --mem=9G\n")
                .unwrap()
                .is_none()
        );
    }

    /// The cpus, memory in MiB, GPUs and constraints of a header, under the options of a command line.
    fn size(header: &str, command_line: Options) -> String {
        let (
            Request {
                options,
                shape,
                placement,
            },
            _,
        ) = of_script("s", &format!("#SBATCH {header}"))
            .unwrap()
            .unwrap();
        let mut options = command_line.over(options);
        complete(&mut options, shape, placement);
        let constraints: String = options.constraint.iter().map(Constraint::text).collect();
        let cpus = options.resources.cpus.unwrap_or(1000) / 1000;
        let gpus = options.resources.gpus.unwrap_or(0);
        format!(
            "{cpus} {} {gpus} {constraints}",
            options.resources.mem.unwrap_or(0)
        )
        .trim_end()
        .to_owned()
    }

    /// The expected values are what Slurm 22.05 allocates.
    #[test]
    fn a_job_is_as_large_as_in_slurm() {
        for (header, expected) in [
            ("--mem-per-cpu=2G -c8", "8 16384 0"),
            ("--tasks-per-node=3 -c 2", "6 0 0"),
            ("-n 2 --ntasks-per-node=4", "4 0 0"),
            ("-n 4 -c 2 --overcommit", "2 0 0"),
            ("--mincpus=6 -n 2", "6 0 0"),
            ("--gpus-per-node=2 --cpus-per-gpu=8", "16 0 2"),
            (
                "--gres=gpu:a100 --mem-per-gpu=3G",
                "1 3072 1 gpu_model=a100",
            ),
            ("--gpus=a100:2 --ntasks-per-gpu=2", "4 0 2 gpu_model=a100"),
            ("-n 4 --ntasks-per-gpu=2", "4 0 2"),
            ("--gpus-per-task=a100:1 -n 3", "3 0 3 gpu_model=a100"),
            ("--gpus-per-socket=1 --sockets-per-node=2", "1 0 2"),
            ("--gres=gpu:0", "1 0 0"),
        ] {
            assert_eq!(size(header, Options::default()), expected, "{header}");
        }
        let mut four_cpus = Options::default();
        four_cpus.resources.cpus = Some(4000);
        assert_eq!(size("--mem-per-cpu=2G -c8", four_cpus), "4 8192 0");
    }

    /// Nodes x processes, the cpus and GPUs of one node, and `SLURM_TASKS_PER_NODE`.
    fn spread(header: &str, nodes: Option<u32>) -> String {
        let (
            Request {
                mut options,
                shape,
                placement,
            },
            _,
        ) = of_script("s", &format!("#SBATCH {header}"))
            .unwrap()
            .unwrap();
        options.nodes = nodes.or(options.nodes);
        complete(&mut options, shape, placement);
        let Some((count, procs)) = options.nodes.zip(options.procs) else {
            return "one".to_owned();
        };
        assert_eq!(options.launch, Some(Launch::First));
        let shares = options
            .env
            .iter()
            .find(|variable| variable.name() == "SLURM_TASKS_PER_NODE");
        let Some(Variable::Given(_, shares)) = shares else {
            panic!("{header}: no tasks per node")
        };
        format!(
            "{count}x{procs} {} {} {shares}",
            options.resources.cpus.unwrap_or(1000) / 1000,
            options.resources.gpus.unwrap_or(0)
        )
    }

    #[test]
    fn a_job_has_as_many_nodes_as_in_slurm() {
        for (header, expected) in [
            ("-N2", "2x1 1 0 1(x2)"),
            ("-N4 --ntasks-per-node=8 -c2", "4x8 16 0 8(x4)"),
            ("-N3 -n7", "3x3 3 0 3,2(x2)"),
            ("-n5 --ntasks-per-node=2", "3x2 2 0 2(x2),1"),
            ("-N3 -n2", "2x1 1 0 1(x2)"),
            ("-N2-3 -c2", "2x1 2 0 1(x2)"),
            ("-N1-4 -n8 --ntasks-per-node=4", "2x4 4 0 4(x2)"),
            ("-w c[01-04]", "4x1 1 0 1(x4)"),
            ("-N2 --gpus=8", "2x1 1 4 1(x2)"),
            ("-N2 --gres=gpu:4 --ntasks-per-gpu=1", "2x4 4 4 4(x2)"),
            ("-N2 -n8 --gpus-per-task=1", "2x4 4 4 4(x2)"),
            ("-N4 -n1", "one"),
            ("-N1-4 -n8", "one"),
        ] {
            assert_eq!(spread(header, None), expected, "{header}");
        }
        assert_eq!(spread("-N4 --ntasks-per-node=8", Some(2)), "2x8 8 0 8(x2)");
    }

    #[test]
    fn what_cannot_be_meant_or_kept_is_refused_with_its_line() {
        for (lines, expected) in [
            ("\n#SBATCH --mem=much\n#SBATCH -c 2\n", "s:2: --mem: "),
            ("#SBATCH --array\n", "s:1: "),
            ("#SBATCH --cpus-per-tsk=8\n", "s:1: "),
            (
                "#SBATCH -d after:3\n",
                "s:1: --dependency: `after:3` is not a supported dependency",
            ),
            ("#SBATCH --comment='x\n", "s:1: a quote"),
            ("#SBATCH -N 257\n", "s:1: --nodes: this asks for 257 nodes"),
            (
                "#SBATCH -N 4-2\n",
                "s:1: --nodes: expected a number of nodes",
            ),
            (
                "#SBATCH -N2 -n8\n#SBATCH --ntasks-per-node=2\n",
                "s:2: --ntasks-per-node: the tasks of --ntasks need 4",
            ),
            (
                "#SBATCH -N2 -n9000\n",
                "s:1: --ntasks: a multi-node job has at most 4096",
            ),
            (
                "#SBATCH --gres=lscratch:10\n",
                "s:1: --gres: `lscratch` is not a resource",
            ),
            ("#SBATCH --begin=25:00\n", "s:1: --begin: "),
        ] {
            let refused = of_script("s", lines).unwrap_err().to_string();
            assert!(refused.starts_with(expected), "{refused}");
        }
    }
}
