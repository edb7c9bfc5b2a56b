//! The `#SBATCH` lines in front of a script's first command.

use std::collections::BTreeMap;

use cli_base::failure::{Failure, excerpt};

use super::request::OptionError;
use crate::sbatch::getopt::{ParsedArgs, Syntax};

const PREFIX: &str = "#SBATCH";

/// The options of `sbatch(1)`.
pub const SYNTAX: Syntax = Syntax {
    program: "sbatch",
    command_follows: true,
    options: "account,A= acctg-freq= array,a= batch= bb= bbf= begin,b= chdir,D= cluster= cluster-constraint= clusters,M= comment= \
        constraint,C= container= container-id= contiguous core-spec,S= cores-per-socket= cpu-freq= cpus-per-gpu= cpus-per-task,c= deadline= \
        delay-boot= dependency,d= distribution,m= error,e= exclude,x= exclusive? export= export-file= extra-node-info,B= \
        get-user-env? gid= gpu-bind= gpu-freq= gpus,G= gpus-per-node= gpus-per-socket= gpus-per-task= gres= gres-flags= hint= \
        hold,H ignore-pbs input,i= job-name,J= kill-on-invalid-dep= licenses,L= mail-type= mail-user= mcs-label= mem= \
        mem-bind= mem-per-cpu= mem-per-gpu= mincpus= network= nice? no-kill,k? no-requeue nodefile,F= nodelist,w= nodes,N= \
        ntasks,n= ntasks-per-core= ntasks-per-gpu= ntasks-per-node= ntasks-per-socket= open-mode= output,o= overcommit,O \
        oversubscribe,s parsable partition,p= power= prefer= priority= profile= propagate? qos,q= quiet,Q reboot requeue \
        reservation= signal= sockets-per-node= spread-job switches= test-only thread-spec= threads-per-core= time,t= time-min= \
        tmp= tres-bind= tres-per-task= uid= use-min-nodes verbose,v wait,W wait-all-nodes= wckey= wrap= \
        extra= oom-kill-step? resv-ports? segment= stepmgr",
};

/// The options of a script's `#SBATCH` lines.
#[derive(Debug)]
pub struct Header<'s> {
    /// The options; a later line overrides an earlier one.
    pub given: ParsedArgs,
    name: &'s str,
    /// The number and the text of the line that sets each option.
    lines: BTreeMap<&'static str, (usize, &'s str)>,
}

impl<'s> Header<'s> {
    /// Reads the lines; `None` without any.
    pub fn read(name: &'s str, script: &'s str) -> Result<Option<Self>, Failure> {
        let is_comment =
            |line: &&str| line.trim_start().is_empty() || line.trim_start().starts_with('#');
        let mut header = None;
        for (number, line) in (1..).zip(script.lines().take_while(is_comment)) {
            let is_directive = |rest: &&str| rest.is_empty() || rest.starts_with([' ', '\t', '-']);
            let Some(rest) = line.strip_prefix(PREFIX).filter(is_directive) else {
                continue;
            };
            let at = |problem: String| failure(name, (number, line), &problem);
            let words = words(rest).ok_or_else(|| at("a quote is not closed".to_owned()))?;
            let given = SYNTAX
                .parse(words)
                .map_err(|failure| at(failure.to_string()))?;
            if let Some(word) = given.words.first() {
                return Err(at(format!(
                    "Invalid directive found in batch script: {word}"
                )));
            }
            let header = header.get_or_insert_with(|| Self {
                given: ParsedArgs::default(),
                name,
                lines: BTreeMap::new(),
            });
            header
                .lines
                .extend(given.names().map(|option| (option, (number, line))));
            header.given = given.over(std::mem::take(&mut header.given));
        }
        Ok(header)
    }

    /// The error for an option's value, with the line that has it.
    pub fn failure(&self, OptionError { option, problem }: &OptionError) -> Failure {
        failure(
            self.name,
            self.lines.get(option).copied().unwrap_or_default(),
            &format!("--{option}: {problem}"),
        )
    }
}

fn failure(name: &str, (number, line): (usize, &str), problem: &str) -> Failure {
    Failure::usage("", format!("{name}:{number}: {problem}"))
        .excerpt(excerpt::of_options(number, line, problem))
        .hint("correct the line, or turn it off by writing `##SBATCH`")
}

/// Splits a line as Slurm does: unlike in a shell, `#` begins a comment within a word too. `None` if a quote isn't closed.
pub(super) fn words(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    let mut letters = line.chars();
    while let Some(letter) = letters.next() {
        match (letter, quote) {
            ('\\', _) => word.extend(letters.next()),
            (_, Some(open)) if letter == open => quote = None,
            ('"' | '\'', None) => quote = Some(letter),
            ('#', None) => break,
            (' ' | '\t', None) => words.push(std::mem::take(&mut word)),
            _ => word.push(letter),
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    quote.is_none().then_some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_split_as_slurm_splits_them() {
        for (line, expected) in [
            (" -J a#b", Some("-J|a")),
            (" -J \"a#b c\"\t # don't", Some("-J|a#b c")),
            (" -J a\\b --comment=$x", Some("-J|ab|--comment=$x")),
            (" --partition=a ##one, \"a", Some("--partition=a")),
            (" -J it's", None),
        ] {
            assert_eq!(
                words(line).map(|words| words.join("|")).as_deref(),
                expected,
                "{line}"
            );
        }
    }
}
