#[path = "../../../base/src/view/examples.rs"]
mod examples;

use cli_base::tracking::live_list::LiveJobList;
use proto::v1::{Capacity, Job, LogStream, Pool, Queue, Worker, WorkerState};
use ratatui::{Terminal, backend::TestBackend, crossterm::event::KeyCode};

use super::{
    draw, feeds,
    log::{self, Log},
    model::Model,
};

fn piece(data: &[u8]) -> client::Piece {
    client::Piece {
        stream: LogStream::Stderr,
        attempt: 1,
        offset: 0,
        data: data.to_vec().into(),
        lost_bytes: 0,
        end: false,
    }
}

fn see(board: &mut LiveJobList, job: Job) {
    board.apply(vec![job], &feeds::filter(false), feeds::LISTED_JOBS);
}

/// The screens on the way from the jobs to the log of a failed task, back to its retry, and to the workers.
fn tour(columns: u16, lines: u16) -> Vec<String> {
    let mut model = Model::default();
    let mut board = LiveJobList::default();
    let mut screens = Vec::new();
    let mut look = |model: &mut Model, board: &LiveJobList, then: &[KeyCode]| {
        let mut terminal = Terminal::new(TestBackend::new(columns, lines)).unwrap();
        terminal
            .draw(|frame| draw::screen(frame, model, board, true))
            .unwrap();
        let rows = terminal.backend().buffer().content.chunks(columns.into());
        let rows = rows.map(|row| {
            row.iter()
                .map(|cell| cell.symbol())
                .collect::<String>()
                .trim_end()
                .to_owned()
        });
        screens.push(rows.collect::<Vec<_>>().join("\n"));
        then.iter().for_each(|key| model.press(*key, board));
    };
    let capacity = Some(Capacity {
        cpu_milli: 4000,
        memory_mib: 32 << 10,
        ..Capacity::default()
    });
    let workers = ["worker-1", "worker-2"].map(|name| Worker {
        name: name.to_owned(),
        pool: "cpu".to_owned(),
        state: WorkerState::Ready.into(),
        capacity,
        free: capacity,
        join_time: examples::days_ago(),
        ..Worker::default()
    });
    let queue = Queue {
        name: "default".to_owned(),
        weight: 1,
        ..Queue::default()
    };
    model.set_grid(
        &[queue],
        &workers,
        &[Pool {
            name: "cpu".to_owned(),
            max: 4,
            present: 2,
            ..Pool::default()
        }],
    );
    see(&mut board, examples::failed_array());
    see(
        &mut board,
        Job {
            id: 43,
            name: "\x1b[2J\u{202e}evil".to_owned(),
            ..examples::failed_array()
        },
    );
    look(&mut model, &board, &[KeyCode::Down, KeyCode::Enter]);
    model.set_job(examples::failed_array(), &examples::tasks(), false);
    look(
        &mut model,
        &board,
        &[KeyCode::Down, KeyCode::Down, KeyCode::Enter],
    );
    model.log.add(&piece(
        b"10%\r20%\n\tat \x1b]0;title\x07\xff\nerror: no newline",
    ));
    look(&mut model, &board, &[KeyCode::Esc, KeyCode::Esc]);
    see(&mut board, examples::retried_array());
    look(&mut model, &board, &[KeyCode::Char('3')]);
    look(&mut model, &board, &[]);
    screens
}

#[test]
fn a_failing_array_and_its_retry_look_as_recorded() {
    for columns in [80, 200] {
        examples::check_golden("top", columns.into(), &tour(columns, 16));
    }
}

#[test]
fn no_terminal_is_too_small() {
    for (columns, lines) in [(1, 1), (2, 30), (200, 2), (30, 5)] {
        assert!(
            tour(columns, lines)
                .iter()
                .all(|screen| screen.split('\n').count() == usize::from(lines))
        );
    }
}

#[test]
fn the_selection_stays_with_its_job_when_newer_ones_come() {
    let mut model = Model::default();
    let mut board = LiveJobList::default();
    (1..=3).for_each(|id| {
        see(
            &mut board,
            Job {
                id,
                ..examples::failed_array()
            },
        )
    });
    model.press(KeyCode::Down, &board);
    see(&mut board, examples::failed_array());
    model.press(KeyCode::Enter, &board);
    assert_eq!(model.opened.unwrap().job_id, 2);
}

#[test]
fn a_flood_of_log_takes_bounded_memory() {
    let mut log = Log::default();
    log.add(&piece(&b"x\n".repeat(2 * log::LINES)));
    log.add(&piece(&b"y".repeat(10 * log::LINE_BYTES)));
    assert_eq!(log.lines().len(), log::LINES + 1);
    assert!(log.lines().iter().all(|line| line.len() <= log::LINE_BYTES));
}
