//! The checks that ask CUDA for a task's GPUs. `nvidia-smi` can't stand in for it: it needs fewer devices and libraries, and
//! ignores `CUDA_VISIBLE_DEVICES`.

use proto::{labels::SANDBOX, v1::Worker};

use super::{
    jobs,
    pool_selection::ChosenPool,
    subject::Subject,
    verdict::{Verdict, fail, require, skip},
};

const PROGRAM: &str = include_str!("cuda.py");
/// Stands before what the program prints. In the log of an array, the task's name precedes it.
const MARKER: &str = "cuda:";
/// An image with Python that AWS serves to everyone.
const IMAGE: &str = "--image=public.ecr.aws/docker/library/python:3.13-slim";
/// Long enough for the tasks that start together to overlap.
const OVERLAP_SECONDS: &str = "15";

/// The GPUs of one task, and the times in seconds between which it has held them.
struct Holding {
    start: f64,
    end: f64,
    uuids: Vec<String>,
}

/// Has CUDA count the GPUs of a task. On a machine with several, it also compares those of tasks that run at once.
pub async fn on_machine(subject: &Subject, pool: &ChosenPool, worker: &Worker) -> Verdict {
    let alone = run(subject, pool, &["--gpus=1"], "0").await?;
    have_one_each(&alone)?;

    let slots = worker.capacity.unwrap_or_default().gpus;
    if slots < 2 {
        return Ok(());
    }

    let all_slots = format!("--gpus={slots}");
    let whole = run(subject, pool, &[all_slots.as_str()], "0").await?;
    // A worker whose `gpus` exceeds its cards shares them on purpose.
    if whole[0].uuids.len() < slots as usize {
        return Ok(());
    }

    let array = format!("--array=1-{slots}");
    let options = ["--gpus=1", array.as_str()];
    let together = run(subject, pool, &options, OVERLAP_SECONDS).await?;
    have_one_each(&together)
}

/// Has CUDA count the GPUs of a task in an image, which gets the machine's driver.
pub async fn in_image(subject: &Subject, pool: &ChosenPool, worker: &Worker) -> Verdict {
    if worker.labels.get(SANDBOX).is_none_or(|value| value != "on") {
        return skip("the pool has no sandbox");
    }

    let alone = run(subject, pool, &["--gpus=1", IMAGE], "0").await?;
    have_one_each(&alone)
}

/// Runs the program as a job, and returns the holdings of its tasks: one at least.
async fn run(
    subject: &Subject,
    pool: &ChosenPool,
    options: &[&str],
    seconds: &str,
) -> Verdict<Vec<Holding>> {
    let command = ["--", "python3", "-c", PROGRAM, seconds];
    let arguments = [options, &command[..]].concat();
    let job = jobs::run(subject, &pool.name, &arguments).await?;

    let id = job.id.to_string();
    let program = jobs::program(subject).await?;
    let finished = program.run(&["logs", id.as_str(), "--stdout"]).await?;
    finished.succeeded()?;

    let holdings = parse(&finished.stdout());
    require(
        !holdings.is_empty(),
        format!("the log of job {id} names no GPUs"),
    )?;
    Ok(holdings)
}

fn parse(log: &str) -> Vec<Holding> {
    log.lines().filter_map(parse_line).collect()
}

fn parse_line(line: &str) -> Option<Holding> {
    let (_, printed) = line.split_once(MARKER)?;
    let mut words = printed.split_whitespace();

    Some(Holding {
        start: words.next()?.parse().ok()?,
        end: words.next()?.parse().ok()?,
        uuids: words.map(str::to_owned).collect(),
    })
}

/// Fails unless each task had one GPU to itself. Tasks with the same GPU were on one machine, so their times compare.
fn have_one_each(holdings: &[Holding]) -> Verdict {
    for (index, holding) in holdings.iter().enumerate() {
        let [uuid] = &holding.uuids[..] else {
            let count = holding.uuids.len();
            return fail(format!("CUDA shows {count} GPUs to a task with `--gpus 1`"));
        };

        let is_shared = holdings[..index].iter().any(|other| {
            let overlaps = other.start < holding.end && holding.start < other.end;
            overlaps && other.uuids == holding.uuids
        });
        require(!is_shared, format!("two tasks had the GPU {uuid} at once"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_may_have_the_same_gpu_only_in_turn() {
        let verdict = |log: &str| have_one_each(&parse(log));
        let first = "7.1 | cuda: 10.5 25.5 aa";

        assert_eq!(verdict(&format!("{first}\n7.2 | cuda: 11 26 bb")), Ok(()));
        assert_eq!(verdict(&format!("{first}\n7.2 | cuda: 26 41 aa")), Ok(()));
        assert_eq!(
            verdict(&format!("{first}\n7.2 | cuda: 11 26 aa")),
            fail("two tasks had the GPU aa at once")
        );
        assert_eq!(
            verdict("cuda: 1 2 aa bb"),
            fail("CUDA shows 2 GPUs to a task with `--gpus 1`")
        );
    }
}
