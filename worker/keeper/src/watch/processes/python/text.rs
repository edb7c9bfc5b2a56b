//! Stacks as Python's `faulthandler` prints them.

use std::fmt::Display;

use py_spy::{Frame, StackTrace};

/// The most frames of one thread, and the most characters of a name, as in `faulthandler`.
const MAX_FRAMES: usize = 100;
const MAX_NAME_CHARS: usize = 500;

/// The text in the place of stacks that couldn't be read.
pub(super) fn no_stacks(reason: impl Display) -> String {
    format!("no stacks: {reason}\n")
}

/// The newest thread comes first. The current one is the holder of the interpreter's lock, or else the oldest.
pub(super) fn of_threads(threads: &[StackTrace]) -> String {
    let holder = threads.iter().find(|thread| thread.owns_gil);
    let current = holder.or(threads.last()).map(|thread| thread.thread_id);

    let describe = |thread: &StackTrace| of_thread(thread, current == Some(thread.thread_id));
    let paragraphs: Vec<String> = threads.iter().map(describe).collect();
    paragraphs.join("\n")
}

fn of_thread(thread: &StackTrace, is_current: bool) -> String {
    let title = if is_current {
        "Current thread"
    } else {
        "Thread"
    };
    let id = thread.thread_id;
    let mut text = format!("{title} {id:#018x} (most recent call first):\n");

    text.extend(thread.frames.iter().take(MAX_FRAMES).map(of_frame));
    if thread.frames.is_empty() {
        text += "  <no Python frame>\n";
    }
    if thread.frames.len() > MAX_FRAMES {
        text += "  ...\n";
    }
    text
}

fn of_frame(frame: &Frame) -> String {
    let file = escaped(&frame.filename);
    // From Python 3.11 on, py-spy gives the qualified name.
    let function = escaped(frame.name.rsplit('.').next().unwrap_or_default());
    let line = match frame.line {
        1.. => frame.line.to_string(),
        _ => "???".to_owned(),
    };

    format!("  File \"{file}\", line {line} in {function}\n")
}

/// A name in printable ASCII.
fn escaped(name: &str) -> String {
    let escape = |letter: char| match u32::from(letter) {
        0x20..=0x7e => letter.to_string(),
        code @ ..=0xff => format!("\\x{code:02x}"),
        code @ ..=0xffff => format!("\\u{code:04x}"),
        code => format!("\\U{code:08x}"),
    };

    let mut letters = name.chars();
    let mut text: String = letters.by_ref().take(MAX_NAME_CHARS).map(escape).collect();
    if letters.next().is_some() {
        text += "...";
    }
    text
}
