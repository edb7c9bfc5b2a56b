//! Signals to `srun` outside a job. The exit codes and messages are those of Slurm 22.05.

use e2e::{CommandLine, Grid, Options, text};

use crate::{SHORT_TIMEOUT, slurm};

/// Starts `srun` with the options `$1`, and waits for a line that contains `$2`. The two streams go to two
/// files, because Slurm's commands print no notes into a file that has both.
const START: &str = r#"start() {
  rm -f said printed; srun -p main $1 sh -c 'trap "" TERM; echo running; exec sleep 1000' > printed 2> said &
  until grep -qs "$2" said printed; do sleep 0.1; done
}"#;

#[test]
fn a_signal_to_srun_ends_its_job() {
    let grid = Grid::start(Options {
        workers: 1,
        ..Options::default()
    });
    grid.shell(slurm::SETUP).ok();

    let until_aborted = "until grep -q forcing said; do kill -INT $!; sleep 0.2; done";
    let cases = [
        ("start '' running; kill -TERM $!".to_owned(), 137),
        ("start '' running; kill -HUP $!".to_owned(), 137),
        ("start -X running; kill -INT $!".to_owned(), 130),
        ("start -H held; kill -INT $!".to_owned(), 1),
        // The first Ctrl-C only reports.
        (
            format!(
                "start '' running; kill -INT $!; until grep -q 'one more' said; do sleep 0.1; done\n\
                 until [[ $(squeue -h -o %T) == RUNNING ]]; do sleep 0.1; done; {until_aborted}"
            ),
            130,
        ),
    ];

    for (id, (script, exit_code)) in (1..).zip(cases) {
        grid.shell(&format!("{START}\n{script}\nwait $!"))
            .exits(exit_code);

        let ended = grid.wait_for_end(id, SHORT_TIMEOUT);
        assert_eq!(text(&ended, "state"), "cancelled", "{script}");
    }
}
