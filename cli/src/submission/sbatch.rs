//! The `#SBATCH` lines of a script that was written for Slurm: what means the same here is done, the rest is named.

use proto::{template, v1::IndexRange};

use super::options::Options;
use crate::{
    excerpt,
    failure::Failure,
    grammar::{
        Malformed, array,
        needs::DEFAULT_CPU_MILLI,
        pairs::Variable,
        resources,
        selector::JobRef,
        slurm::{self, After},
    },
};

const MARK: &str = "#SBATCH";

/// The result of reading the `#SBATCH` lines.
#[derive(Debug)]
pub struct Theirs {
    /// The options that the lines set.
    pub options: Options,
    /// The settings that can be applied only when all options of the job are known.
    pub rest: Rest,
    /// A warning that names the ignored options, if there are any.
    pub note: Option<String>,
}

/// The settings that can be applied only when all options of the job are known.
#[derive(Debug, Default)]
pub struct Rest {
    mib_per_cpu: Option<u64>,
    /// Processes that the job has room for.
    processes: Option<u64>,
    /// The queue, if the grid has one of this name and no other is chosen.
    pub partition: Option<String>,
}

impl Rest {
    /// The job's options with the memory of all its cpus, and with the variables of Slurm by which scripts tell their tasks
    /// apart.
    pub fn complete(&self, mut options: Options) -> Options {
        if let Some(mib) = self.mib_per_cpu.filter(|_| options.mem.is_none()) {
            options.mem = Some(mib.saturating_mul(options.cpus.unwrap_or(DEFAULT_CPU_MILLI)).div_ceil(1000));
        }
        let env = variables(&options, self.processes);
        options.over(Options { env, ..Options::default() })
    }
}

/// Reads the lines in front of the first command, as Slurm does; `None` without any.
pub fn read(name: &str, head: &str) -> Result<Option<Theirs>, Failure> {
    let mut reader = Reader::default();
    let mut found = false;
    for (number, words) in lines(head) {
        found = true;
        let at = |problem: String| {
            let marked = excerpt::of_options(number, head.lines().nth(number - 1).unwrap_or_default(), &problem);
            Failure::usage("", format!("{name}:{number}: {problem}")).excerpt(marked)
        };
        let words = words.ok_or_else(|| at("a quote is not closed".to_owned()))?;
        reader.line(words).map_err(|problem| {
            at(problem).hint("options on the command line and `#MILLGRID` lines override `#SBATCH` lines")
        })?;
    }
    Ok(found.then(|| reader.end(name)))
}

/// The words of each `#SBATCH` line in front of the first command, with the line's number; `None` where a quote isn't closed.
pub fn lines(head: &str) -> impl Iterator<Item = (usize, Option<Vec<String>>)> {
    let before = head.lines().take_while(|line| line.trim_start().is_empty() || line.trim_start().starts_with('#'));
    before.enumerate().filter_map(|(position, line)| {
        let rest = line.strip_prefix(MARK).filter(|rest| rest.is_empty() || rest.starts_with([' ', '\t']))?;
        Some((position + 1, shlex::split(rest)))
    })
}

/// Has a job wait for what `--dependency` names, and for nothing that was named before.
pub fn wait_for(options: &mut Options, dependencies: &[(After, JobRef)]) {
    let of = |kind: After| dependencies.iter().filter(|(one, _)| *one == kind).map(|(_, job)| *job).collect();
    options.after = of(After::Success);
    options.after_any = of(After::Any);
    options.after_failed = of(After::Failure);
    options.after_element = of(After::Element);
}

fn variables(options: &Options, processes: Option<u64>) -> Vec<Variable> {
    let mut variables = numbers(options);
    if let Some(cpus) = options.cpus {
        variables.push(given("SLURM_CPUS_PER_TASK", (cpus / 1000 / processes.unwrap_or(1)).max(1)));
    }
    variables.extend(processes.map(|count| given("SLURM_NTASKS", count)));
    variables
}

fn given(name: &str, value: impl ToString) -> Variable {
    Variable::Given(name.to_owned(), value.to_string())
}

/// Slurm's variables that identify a task. Scripts name files and query themselves by `SLURM_JOB_ID`, so each array
/// element needs its own: here it has the form `42_7`.
fn numbers(options: &Options) -> Vec<Variable> {
    if !options.is_array() {
        return vec![given("SLURM_JOB_ID", "{job}")];
    }
    let ids = [("SLURM_JOB_ID", "{job}_{index}"), ("SLURM_ARRAY_JOB_ID", "{job}"), ("SLURM_ARRAY_TASK_ID", "{index}")];
    ids.into_iter().map(|(name, value)| given(name, value)).collect()
}

/// The variables that a batch script of Slurm finds in its environment, but for what only the worker knows. `processes`
/// is how many it asked room for, if it did.
pub fn surroundings(options: &Options, processes: Option<u64>, directory: &str) -> Vec<Variable> {
    let mut variables = numbers(options);
    let text = |name: &str, value: &str| given(name, template::literal(value));
    let cpus = options.cpus.unwrap_or(DEFAULT_CPU_MILLI).div_ceil(1000);
    let count = processes.unwrap_or(1);
    let id = if options.array.is_some() { "{job}_{index}" } else { "{job}" };
    variables.extend([
        given("SLURM_JOBID", id),
        given("SLURM_JOB_NAME", options.name.as_deref().unwrap_or_default()),
        text("SLURM_JOB_PARTITION", options.queue.as_deref().unwrap_or("default")),
        text("SLURM_JOB_USER", &crate::local_user::name()),
        text("SLURM_SUBMIT_DIR", directory),
        text("SLURM_SUBMIT_HOST", &rustix::system::uname().nodename().to_string_lossy()),
        given("SLURM_CLUSTER_NAME", "millgrid"),
        given("SLURM_CPUS_ON_NODE", cpus),
        given("SLURM_JOB_CPUS_PER_NODE", cpus),
        given("SLURM_TASKS_PER_NODE", count),
    ]);
    variables.extend(["SLURM_JOB_NUM_NODES", "SLURM_NNODES"].map(|name| given(name, 1)));
    variables.extend(["SLURM_NODEID", "SLURM_PROCID", "SLURM_LOCALID", "SLURM_GTIDS"].map(|name| given(name, 0)));
    if options.cpus.is_some() {
        variables.push(given("SLURM_CPUS_PER_TASK", (cpus / count).max(1)));
    }
    if processes.is_some() {
        variables.extend(["SLURM_NTASKS", "SLURM_NPROCS"].map(|name| given(name, count)));
    }
    variables.extend(options.mem.map(|mib| given("SLURM_MEM_PER_NODE", mib)));
    variables.extend(options.gpus.filter(|gpus| *gpus > 0).map(|gpus| given("SLURM_GPUS", gpus)));
    if let Some(array) = &options.array {
        let ranges = &array.ranges;
        let last = |range: &IndexRange| range.first + range.count().saturating_sub(1) * range.stride();
        variables.extend([
            given("SLURM_ARRAY_TASK_COUNT", ranges.iter().map(IndexRange::count).sum::<u64>()),
            given("SLURM_ARRAY_TASK_MIN", ranges.iter().map(|range| range.first).min().unwrap_or_default()),
            given("SLURM_ARRAY_TASK_MAX", ranges.iter().map(last).max().unwrap_or_default()),
            given("SLURM_ARRAY_TASK_STEP", ranges.first().map_or(1, IndexRange::stride)),
        ]);
    }
    variables
}

#[derive(Debug, Default)]
struct Reader {
    options: Options,
    rest: Rest,
    gpus_per_process: Option<u32>,
    left_out: Vec<String>,
}

impl Reader {
    fn line(&mut self, words: Vec<String>) -> Result<(), String> {
        let mut words = words.into_iter().peekable();
        while let Some(word) = words.next() {
            let (option, joined) = split(&word);
            let mut value = joined.map(str::to_owned);
            if value.is_none() {
                value = words.next_if(|next| !next.starts_with('-'));
            }
            let known = self.option(option, value.as_deref());
            if !known.map_err(|problem| format!("{option}: {problem}"))? {
                self.leave_out(option);
            }
        }
        Ok(())
    }

    /// Applies one option; returns false if it is unsupported.
    fn option(&mut self, option: &str, value: Option<&str>) -> Result<bool, Malformed> {
        let needed = || value.ok_or_else(|| Malformed::new("it has no value"));
        let options = &mut self.options;
        match option {
            "--array" | "-a" => options.array = Some(array::parse(needed()?)?),
            "--cpus-per-task" | "-c" => options.cpus = Some(resources::cpu_milli(needed()?)?),
            "--mem" => match slurm::mib(needed()?)? {
                Some(mib) => (options.mem, self.rest.mib_per_cpu) = (Some(mib), None),
                None => return Ok(false),
            },
            "--mem-per-cpu" => match slurm::mib(needed()?)? {
                Some(mib) => (options.mem, self.rest.mib_per_cpu) = (None, Some(mib)),
                None => return Ok(false),
            },
            "--time" | "-t" => options.time = slurm::time_limit(needed()?)?,
            "--job-name" | "-J" => options.name = Some(template::literal(needed()?).into_owned()),
            "--dependency" | "-d" => wait_for(options, &slurm::dependencies(needed()?)?),
            "--hold" | "-H" => options.hold = true,
            "--no-requeue" => options.at_most_once = true,
            "--partition" | "-p" => self.rest.partition = Some(needed()?.to_owned()),
            "--gpus" | "-G" | "--gpus-per-node" | "--gres" => options.gpus = Some(slurm::gpus(needed()?)?),
            "--gpus-per-task" => self.gpus_per_process = Some(slurm::gpus(needed()?)?),
            "--tmp" => options.scratch = slurm::mib(needed()?)?.map(|mib| mib.div_ceil(1024)),
            "--constraint" | "-C" => options.needs.constraint = slurm::constraints(needed()?)?,
            "--licenses" | "-L" => options.needs.license = slurm::licenses(needed()?)?,
            "--ntasks" | "-n" => self.rest.processes = Some(slurm::count(needed()?)?),
            "--ntasks-per-node" => self.rest.processes = self.rest.processes.or(Some(slurm::count(needed()?)?)),
            "--nodes" | "-N" => return Ok(slurm::allows_one_node(needed()?)),
            "--account" | "-A" | "--comment" | "--wckey" => {
                let name = option.strip_prefix("--").unwrap_or("account");
                options.label.extend(slurm::label(name, needed()?));
                // An account is only a label here: nothing is charged to it.
                return Ok(name != "account");
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn leave_out(&mut self, option: &str) {
        if !self.left_out.iter().any(|known| known == option) {
            self.left_out.push(option.to_owned());
        }
    }

    fn end(mut self, name: &str) -> Theirs {
        if let Some(count) = self.rest.processes {
            self.options.cpus = Some(self.options.cpus.unwrap_or(DEFAULT_CPU_MILLI).saturating_mul(count));
        }
        let gpus = self.gpus_per_process.map(|each| each.saturating_mul(self.rest.processes.unwrap_or(1) as u32));
        self.options.gpus = self.options.gpus.or(gpus);
        let left_out = self.left_out.join(", ");
        let note = (!left_out.is_empty())
            .then(|| format!("`{name}`: these options of its #SBATCH lines have no meaning here: {left_out}"));
        Theirs { options: self.options, rest: self.rest, note }
    }
}

/// `--mem=4G`, `--mem`, `-c4`, `-c`: the option, and the value that is joined to it.
fn split(word: &str) -> (&str, Option<&str>) {
    if word.starts_with("--") {
        return word.split_once('=').map_or((word, None), |(option, value)| (option, Some(value)));
    }
    let end = word.char_indices().nth(2).map_or(word.len(), |(at, _)| at);
    let (option, value) = word.split_at(end);
    (option, (word.starts_with('-') && !value.is_empty()).then_some(value))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const SCRIPT: &str = "#!/bin/bash
#SBATCH --job-name=fit{1} --array=0-99:3%10
#SBATCH -c 4 --mem=4000   # each
#SBATCH -t1-12
##SBATCH --mem=1G
# SBATCH --mem=1G

#SBATCH --nodes=1 --ntasks 1 -p long --output='a b'
#SBATCH --dependency=afterok:41:42,afterany:43
#SBATCH -p short --exclusive --mail-type=END
module load x
#SBATCH --mem=9G
";

    #[test]
    fn what_means_the_same_is_read_and_the_rest_is_named() {
        let theirs = read("job.sh", SCRIPT).unwrap().unwrap();
        let options = theirs.options;
        assert_eq!(options.name.as_deref(), Some("fit{1}"));
        assert_eq!((options.cpus, options.mem), (Some(4000), Some(4000)));
        assert_eq!(options.time, Some(Duration::from_secs(36 * 3600)));
        let array = options.array.unwrap();
        assert_eq!((array.ranges[0].last, array.ranges[0].step, array.max_running), (99, 3, Some(10)));
        assert_eq!((options.after.len(), options.after_any.len()), (2, 1));
        let note = theirs.note.unwrap();
        assert!(note.ends_with(": --output, --exclusive, --mail-type"), "{note}");
        assert!(read("job.sh", "#!/bin/sh\necho\n#SBATCH --mem=9G\n").unwrap().is_none());
    }

    #[test]
    fn a_name_is_no_template() {
        let theirs = read("job.sh", "#SBATCH -J {job}\n").unwrap().unwrap();
        assert_eq!(theirs.options.name.as_deref(), Some("{{job}}"));
    }

    #[test]
    fn memory_for_each_cpu_is_counted_for_all() {
        for (lines, cpus, expected) in [
            ("#SBATCH --mem-per-cpu=2G\n#SBATCH -c8\n", None, Some(16 << 10)),
            ("#SBATCH --mem-per-cpu=2G\n#SBATCH -c8\n", Some(4000), Some(8 << 10)),
            ("#SBATCH --mem-per-cpu=2G\n", None, Some(2 << 10)),
            ("#SBATCH --mem-per-cpu=2G --mem=1G\n", None, Some(1 << 10)),
            ("#SBATCH --mem=0\n", None, None),
        ] {
            let theirs = read("s", lines).unwrap().unwrap();
            // These options stand for the command line.
            let asked = Options { cpus, ..Options::default() };
            assert_eq!(theirs.rest.complete(asked.over(theirs.options)).mem, expected, "{lines}");
        }
    }

    #[test]
    fn what_cannot_be_meant_or_kept_is_refused_with_its_line() {
        for (lines, expected) in [
            ("\n#SBATCH --mem=much\n", "s:2: --mem: "),
            ("#SBATCH --array\n", "s:1: --array: it has no value"),
            ("#SBATCH -d singleton\n", "s:1: -d: `singleton` is not a supported dependency"),
            ("#SBATCH --comment='x\n", "s:1: a quote"),
        ] {
            let refused = read("s", lines).unwrap_err().to_string();
            assert!(refused.starts_with(expected), "{refused}");
        }
    }
}
