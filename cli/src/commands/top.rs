//! `millgrid top`: feeds keep a model current, keys move through it, and it is drawn when it has changed.
//!
//! No key waits for the grid, so the screen answers during an outage too.

mod draw;
mod feeds;
mod log;
mod model;
#[cfg(test)]
mod tests;

use std::{
    cell::RefCell,
    io::{self, IsTerminal},
    mem::{ManuallyDrop, take},
    time::Duration,
};

use cli_base::{
    connection::context::Context,
    failure::Failure,
    terminal::{self, colour, signals::Signals},
    tracking::live_list::{self, LiveJobList},
    view::output::{self, Format},
};
use ratatui::{
    DefaultTerminal,
    crossterm::event::{self, Event, KeyCode, KeyEvent, KeyModifiers},
};
use tokio::{
    sync::mpsc,
    time::{MissedTickBehavior, interval},
};

use self::model::{Model, Tab};

/// The shortest interval between redraws. A key press redraws at once.
const REDRAW_INTERVAL: Duration = Duration::from_millis(250);

/// Arguments of top.
#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "Examples:
  millgrid top                        # 1-4: jobs, queues, workers, pools; Enter: tasks, then a log; q: quit
  millgrid top --once                 # the four tables as text")]
pub struct Args {
    /// Print the tables once (the default without a terminal)
    #[arg(long)]
    once: bool,
}

/// Shows the grid until the user leaves.
pub async fn run(args: Args, context: &Context) -> Result<u8, Failure> {
    if !matches!(
        context.globals.output,
        None | Some(Format::Table | Format::Wide)
    ) {
        return Err(Failure::usage("output", "`top` can only print tables")
            .hint("in scripts, use `millgrid ls --watch -o jsonl`"));
    }
    let grid = context.grid()?;
    let model = RefCell::new(Model::default());
    // A grid that is missing at the start is an error; later it is waited for.
    feeds::read_grid(&grid, &model).await?;
    if args.once || terminal::size().is_none() || !io::stdin().is_terminal() {
        return once(&grid, model.into_inner(), context).await;
    }
    let mut signals = Signals::new(&[libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM])?;
    let mut screen = Screen::enter()?;
    tokio::select! {
        ended = interact(&mut screen.0, &grid, &model) => ended.map_err(|failure| live_list::ended_by_timeout(failure, &grid)),
        signal = signals.any() => Ok(128 + signal as u8),
    }
}

async fn once(grid: &client::Grid, model: Model, context: &Context) -> Result<u8, Failure> {
    let mut board = LiveJobList::default();
    let filter = feeds::filter(false);
    board.apply(
        grid.jobs()
            .list_up_to(filter.clone(), Some(feeds::LISTED_JOBS + 1))
            .await?,
        &filter,
        feeds::LISTED_JOBS,
    );
    output::line(&model.summary)?;
    for tab in Tab::ALL {
        output::lines(["", &model.title_of(tab, &board)])?;
        context.output.write_table(model.table_of(tab, &board))?;
    }
    Ok(0)
}

async fn interact(
    terminal: &mut DefaultTerminal,
    grid: &client::Grid,
    model: &RefCell<Model>,
) -> Result<u8, Failure> {
    let board: RefCell<LiveJobList> = RefCell::default();
    let mut events = events();
    let mut frames = interval(REDRAW_INTERVAL);
    frames.set_missed_tick_behavior(MissedTickBehavior::Delay);

    let mut grid_feed = Box::pin(feeds::grid(grid, model));
    let mut jobs_feed = Box::pin(feeds::jobs(grid, false, &board));
    let mut opened_feed = Box::pin(feeds::opened(grid, None, model));

    loop {
        tokio::select! {
            biased;
            event = events.recv() => match event {
                None => return Err(unreadable_terminal()),
                Some(Event::Key(key)) => {
                    if let Some(code) = exit_code_of(key) {
                        return Ok(code);
                    }

                    let mut now = model.borrow_mut();
                    let was_opened = now.opened;
                    let was_active_only = now.active_only;
                    now.press(key.code, &board.borrow());

                    // A feed starts over when the key has changed what it follows.
                    if now.opened != was_opened {
                        opened_feed = Box::pin(feeds::opened(grid, now.opened, model));
                    }
                    if now.active_only != was_active_only {
                        jobs_feed = Box::pin(feeds::jobs(grid, now.active_only, &board));
                    }
                }
                Some(_) => {}
            },
            _ = frames.tick() => {
                let needs_redraw = take_changes(&mut model.borrow_mut(), &mut board.borrow_mut());
                if !needs_redraw {
                    continue;
                }
            }
            Err(error) = &mut grid_feed => return Err(error.into()),
            Err(error) = &mut jobs_feed => return Err(error.into()),
            never = &mut opened_feed => match never {},
        }

        if events.is_empty() {
            terminal.draw(|frame| {
                draw::screen(frame, &model.borrow(), &board.borrow(), colour::is_wanted())
            })?;
            // The feeds get their turn even where drawing takes longer than a frame.
            frames.reset();
        }
    }
}

fn unreadable_terminal() -> Failure {
    Failure::local("can't read from the terminal").hint("`millgrid top --once` needs no terminal")
}

/// The exit code, if this key ends the program.
fn exit_code_of(key: KeyEvent) -> Option<u8> {
    match key.code {
        KeyCode::Char('c') if key.modifiers == KeyModifiers::CONTROL => Some(130),
        KeyCode::Char('q') => Some(0),
        _ => None,
    }
}

/// Updates the warning about a silent grid, and clears the flags of change. Returns whether the screen is out of date,
/// which it always is while that warning counts the seconds.
fn take_changes(model: &mut Model, board: &mut LiveJobList) -> bool {
    model.silence = model.heard.and_then(live_list::silence);
    let has_model_changed = take(&mut model.changed);
    let has_board_changed = take(&mut board.changed);

    has_model_changed || has_board_changed || model.silence.is_some()
}

/// Keys and changes of size, from a thread that ends with the process.
fn events() -> mpsc::Receiver<Event> {
    let (sender, events) = mpsc::channel(64);
    std::thread::spawn(move || {
        while event::read().is_ok_and(|event| sender.blocking_send(event).is_ok()) {}
    });
    events
}

/// The terminal in raw mode on its alternate screen, until this is dropped.
// The destructor of ratatui's terminal is not run: it panics when the terminal has hung up.
struct Screen(ManuallyDrop<DefaultTerminal>);

impl Screen {
    fn enter() -> io::Result<Self> {
        ratatui::try_init()
            .map(|terminal| Self(ManuallyDrop::new(terminal)))
            .inspect_err(|_| _ = ratatui::try_restore())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // A terminal that is gone needs no restoring.
        let _ = self.0.show_cursor();
        let _ = ratatui::try_restore();
    }
}
