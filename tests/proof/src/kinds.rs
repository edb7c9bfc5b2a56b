//! The kinds of jobs that run under the faults.

/// The label that names a job's kind.
pub const LABEL: &str = "kind";

/// The exit code of a script on a broken worker. No other failure is retried.
pub const RETRIED_EXIT_CODE: i32 = 99;

pub const AT_MOST_ONCE: &str = "at-most-once";
/// Runs until its `--max-cost` stops it, and succeeds once that is lifted.
pub const COST_LIMITED: &str = "cost-limited";
pub const DELAYED: &str = "delayed";
/// Reads the output of its round's [`SINGLE`].
pub const DEPENDENT: &str = "dependent";
pub const REUSABLE: &str = "reusable";
/// Follows its round's [`REUSABLE`], and is identical to no other job.
pub const REUSING: &str = "reusing";
/// Fails, and succeeds after `retry --env`.
pub const REVISED: &str = "revised";
pub const SINGLE: &str = "single";
/// Publishes to the grid's result store.
pub const STORED: &str = "stored";

/// A kind of job: its options for `submit`, and the rest of its script. A script fails if it sees anything wrong.
pub struct Kind {
    pub name: &'static str,
    pub options: &'static [&'static str],
    pub script: &'static str,
}

/// One round of submits. The kinds that take two steps come early, so that a short run needn't wait for them.
pub const KINDS: [Kind; 20] = [
    Kind {
        name: COST_LIMITED,
        options: &["--max-cost", "0.25"],
        script: "until [ -e \"$PROOF/due/{job}\" ]; do sleep 0.2; done",
    },
    Kind {
        name: REVISED,
        options: &[],
        script: "[ -n \"$FIXED\" ]",
    },
    Kind {
        name: "parent",
        options: &[],
        script: include_str!("parent.sh"),
    },
    Kind {
        name: REUSABLE,
        options: &["--reuse"],
        script: "true",
    },
    Kind {
        name: SINGLE,
        options: &[],
        script: "sleep 4",
    },
    Kind {
        name: "array",
        options: &["--array", "0-7", "--in", "s3://dev/input:in"],
        script: "grep -qx given in",
    },
    // It has more tasks than the grid has slots, so some are prepared ahead.
    Kind {
        name: "staged",
        options: &["--array", "0-11", "--in", "s3://dev/input:in"],
        script: "sleep 0.5; grep -qx given in",
    },
    Kind {
        name: "sweep",
        options: &["--sweep", "n=0..3"],
        script: "sleep 1; [ {n} = {index} ]",
    },
    Kind {
        name: "shipped",
        options: &["--ship", "project"],
        script: "grep -qx shipped file",
    },
    Kind {
        name: "retried",
        options: &[],
        script: "[ {attempt} != 1 ] || exit 99",
    },
    Kind {
        name: "checkpointed",
        options: &["--checkpoint", "saved", "--requeue-exit", "85"],
        script: "[ -e saved/step ] || (touch saved/step; exit 85)",
    },
    Kind {
        name: "multi-node",
        options: &["--nodes", "2"],
        script: "sleep 2; [ $MILLGRID_NODE_RANK = {index} ]",
    },
    Kind {
        name: "preemptible",
        options: &["--queue", "night", "--cpus", "2"],
        script: "sleep 5",
    },
    Kind {
        name: "preempting",
        options: &["--array", "0-2", "--cpus", "2"],
        script: "sleep 2",
    },
    Kind {
        name: DELAYED,
        options: &[],
        script: "true",
    },
    Kind {
        name: AT_MOST_ONCE,
        options: &["--at-most-once"],
        script: "sleep 3",
    },
    Kind {
        name: DEPENDENT,
        options: &[],
        script: "[ -s parent ]",
    },
    Kind {
        name: REUSING,
        options: &["--reuse"],
        script: "true",
    },
    Kind {
        name: STORED,
        options: &["--array", "0-1"],
        script: "sleep 1",
    },
    Kind {
        name: "secret",
        options: &["--secret", "WORD=file:word"],
        script: "[ \"$WORD\" = hidden ]",
    },
];
