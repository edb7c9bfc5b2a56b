//! Which of a job's results the tasks of a request read.

use std::collections::BTreeMap;

use coordinator_core::{Source, SourceTasks};
use proto::{
    inputs,
    ranges::{MAX_ARRAY_RANGES, ordinal_of},
    v1::{IndexRange, Input, JobSpec, ResultFile},
};

/// The most inputs of one request that are checked.
const MAX_INPUTS: usize = 64;

const INDEX: &str = "{index}";
/// The digits of the largest index.
const MAX_INDEX_DIGITS: usize = 20;

/// A `job:` or `rows:` input, and the tasks that have it.
#[derive(PartialEq)]
pub(super) struct Read<'a> {
    pub text: &'a str,
    /// The indexes of those tasks; empty if the input is the same for all.
    pub readers: Vec<IndexRange>,
}

/// The `job:` inputs that one listing of a job's results answers for.
pub(super) struct Listing {
    pub job_id: u64,
    /// The tasks to list; empty: all.
    pub tasks: Vec<IndexRange>,
    sources: Vec<(Source, Vec<IndexRange>)>,
}

/// The distinct inputs that name the results or rows of jobs outside the request.
pub(super) fn of_specs(specs: &[JobSpec]) -> Vec<Read<'_>> {
    let mut reads = Vec::new();
    for spec in specs {
        for input in spec.inputs.iter().filter(|input| names_job(input)) {
            let read = Read::new(&input.source, spec);
            if !reads.contains(&read) {
                reads.push(read);
            }
            if reads.len() == MAX_INPUTS {
                return reads;
            }
        }
    }
    reads
}

fn names_job(input: &Input) -> bool {
    let mut schemes = [inputs::JOB_SCHEME, inputs::ROWS_SCHEME].into_iter();
    input.jobs_back == 0 && schemes.any(|scheme| input.source.starts_with(scheme))
}

impl<'a> Read<'a> {
    fn new(text: &'a str, spec: &JobSpec) -> Self {
        let readers = match &spec.array {
            _ if !text.contains(INDEX) => Vec::new(),
            // The ranges aren't validated yet.
            Some(array) => Vec::from_iter(array.ranges.iter().take(MAX_ARRAY_RANGES).cloned()),
            None => vec![run(0, u64::from(spec.nodes.max(1)) - 1)],
        };
        Self { text, readers }
    }
}

/// The consecutive indexes from `first` to `last`.
pub(super) fn run(first: u64, last: u64) -> IndexRange {
    IndexRange {
        first,
        last,
        step: 1,
    }
}

impl Listing {
    /// The listings that these inputs need.
    pub fn all(reads: Vec<Read<'_>>) -> Vec<Self> {
        let mut listings = BTreeMap::new();
        for Read { text, readers } in reads {
            let Some(source) = Source::parse(text) else {
                continue;
            };
            let Some(job_id) = source.job() else {
                continue;
            };

            let tasks = match source.tasks() {
                SourceTasks::One(index) => vec![run(index, index)],
                SourceTasks::SameIndex => readers.clone(),
                SourceTasks::All | SourceTasks::Unknown => Vec::new(),
            };
            let key = Vec::from_iter(tasks.iter().map(|one| (one.first, one.last, one.step)));
            let listing = listings.entry((job_id, key)).or_insert(Self {
                job_id,
                tasks,
                sources: Vec::new(),
            });
            listing.sources.push((source, readers));
        }
        listings.into_values().collect()
    }

    /// Whether any task may read a file.
    pub fn may_take(&self, file: &ResultFile) -> bool {
        let mut sources = self.sources.iter();
        sources.any(|(source, readers)| may_take(source, readers, file))
    }

    /// An expired file whose loss fails a task. `is_complete` says whether `files` has all that [`Self::may_take`].
    ///
    /// A row's values aren't known here, so an input that depends on them fails only if all of its candidates are gone.
    pub fn lost<'f>(&self, files: &'f [ResultFile], is_complete: bool) -> Option<&'f ResultFile> {
        self.sources.iter().find_map(|(source, readers)| {
            let mut taken = files.iter().filter(|file| may_take(source, readers, file));
            if is_definite(source) {
                return taken.find(|file| file.expired);
            }

            let are_all_gone = is_complete && taken.clone().all(|file| file.expired);
            taken.next().filter(|_| are_all_gone)
        })
    }
}

/// Whether a task's index alone decides which files it takes.
fn is_definite(source: &Source) -> bool {
    let has_other_placeholder = source.path().replace(INDEX, "").contains(['{', '*']);
    source.tasks() != SourceTasks::Unknown && !has_other_placeholder
}

fn may_take(source: &Source, readers: &[IndexRange], file: &ResultFile) -> bool {
    let is_reader = |index: u64| ordinal_of(readers, index).is_some();
    let is_same_index = source.tasks() == SourceTasks::SameIndex;

    let is_of_task = match source.tasks() {
        SourceTasks::One(index) => index == file.index,
        SourceTasks::SameIndex => is_reader(file.index),
        SourceTasks::All | SourceTasks::Unknown => true,
    };
    if !is_of_task || !source.takes(&file.path) {
        return false;
    }

    let template = source.path().split_once(INDEX);
    let Some((literal, _)) = template.filter(|_| is_definite(source)) else {
        return true;
    };

    let rest = file.path.strip_prefix(literal).unwrap_or_default();
    let mut indexes = (1..=MAX_INDEX_DIGITS).map_while(|digits| rest.get(..digits)?.parse().ok());
    indexes.any(|index: u64| {
        let wanted = source.path().replace(INDEX, &index.to_string());
        let names_file = std::path::Path::new(&file.path).starts_with(wanted);
        names_file && is_reader(index) && (!is_same_index || index == file.index)
    })
}

#[cfg(test)]
mod tests {
    use proto::v1::TaskArray;

    use super::*;

    /// Whether an array with these indexes is refused, if tasks 1, 2 and 12 have two files each and task 2's are gone.
    fn is_refused(source: &str, first: u64, last: u64) -> bool {
        let spec = JobSpec {
            inputs: vec![Input {
                source: source.to_owned(),
                ..Input::default()
            }],
            array: Some(TaskArray {
                ranges: vec![run(first, last)],
                rows: None,
            }),
            ..JobSpec::default()
        };
        let of_task = |index: u64| {
            ["r.txt".to_owned(), format!("out/{index}.txt")].map(|path| ResultFile {
                index,
                path,
                expired: index == 2,
                ..ResultFile::default()
            })
        };
        let files = [1, 2, 12].map(of_task).concat();

        let listings = Listing::all(of_specs(std::slice::from_ref(&spec)));
        listings.iter().any(|one| one.lost(&files, true).is_some())
    }

    #[test]
    fn only_a_file_that_a_task_is_sure_to_read_refuses_it() {
        for (source, first, last, expected) in [
            ("job:1.{index}/r.txt", 1, 1, false),
            ("job:1.{index}/r.txt", 1, 2, true),
            ("job:1.{index}/", 12, 12, false),
            ("job:1.{index}/out/{index}.txt", 2, 2, true),
            ("job:1/out/{index}.txt", 12, 12, false),
            ("job:1/out/{index}.txt", 2, 2, true),
            ("job:1.2/out/{index}.txt", 1, 1, false),
            ("job:1/r.txt", 1, 1, true),
            ("job:1.1/r.txt", 2, 2, false),
            ("job:1.{row.n}/r.txt", 0, 0, false),
            ("job:1/out/{line}", 0, 0, false),
            ("job:1.2/out/{line}", 0, 0, true),
        ] {
            let is_refused = is_refused(source, first, last);
            assert_eq!(is_refused, expected, "{source} in {first}-{last}");
        }
    }
}
