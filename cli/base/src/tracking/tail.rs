//! The last lines of a log, read from its end.

use proto::v1::{LogStream, ReadLogsRequest};

use crate::{failure::Failure, terminal::lines::last_states, tracking::follow::Printer};

/// First window from the end of a stream, in bytes; it grows until it holds the lines.
const FIRST_WINDOW: i64 = 64 << 10;
/// The most bytes that are read from the end of a log to find its last lines.
const MAX_WINDOW: i64 = 1 << 30;
/// The same for an excerpt, which must not be held up by hours of redraws.
const MAX_EXCERPT_WINDOW: i64 = 4 << 20;

/// Prints the last lines of each selected stream, and leaves the request behind them.
pub async fn print(
    grid: &client::Grid,
    request: &mut ReadLogsRequest,
    lines: usize,
    printer: &mut Printer,
) -> Result<(), Failure> {
    let selected = request.stream();
    for stream in [LogStream::Stdout, LogStream::Stderr] {
        if selected != LogStream::Unspecified && selected != stream {
            continue;
        }

        let tail = if lines > 0 && printer.shows_last_states(stream) {
            printer.keep_last(stream, lines);
            let is_enough = |content: &[u8]| has_more_states(content, lines);
            read_window(grid, request, stream, MAX_WINDOW, is_enough).await?
        } else {
            read(grid, request, stream, lines).await?
        };
        printer.piece(stream, &tail.content, tail.lost_bytes)?;
        let end = tail.end;
        match stream {
            LogStream::Stderr => request.stderr_offset = end,
            _ => request.stdout_offset = end,
        }
    }
    Ok(())
}

/// The last lines of a stream.
pub struct Tail {
    /// Whole lines, but for the last one perhaps.
    pub content: Vec<u8>,
    lost_bytes: u64,
    /// The offset behind the lines.
    end: i64,
}

/// Reads the last lines of one stream, with every byte.
pub async fn read(
    grid: &client::Grid,
    request: &ReadLogsRequest,
    stream: LogStream,
    lines: usize,
) -> Result<Tail, Failure> {
    let is_enough = |content: &[u8]| cut(content, lines) > 0;
    let mut tail = read_window(grid, request, stream, MAX_WINDOW, is_enough).await?;

    let start = cut(&tail.content, lines);
    tail.content.drain(..start);
    Ok(tail)
}

/// Reads the last lines of one stream, each in its last state. Control characters are not replaced.
pub async fn excerpt(
    grid: &client::Grid,
    request: &ReadLogsRequest,
    stream: LogStream,
    lines: usize,
) -> Result<Vec<String>, Failure> {
    let is_enough = |content: &[u8]| has_more_states(content, lines);
    let tail = read_window(grid, request, stream, MAX_EXCERPT_WINDOW, is_enough).await?;

    let mut states = last_states(&tail.content);
    Ok(states.split_off(states.len().saturating_sub(lines)))
}

/// One line more is needed, because a window begins in the middle of one.
fn has_more_states(content: &[u8], lines: usize) -> bool {
    last_states(content).len() > lines
}

/// Reads more and more of the end of a stream, until that is enough.
async fn read_window(
    grid: &client::Grid,
    request: &ReadLogsRequest,
    stream: LogStream,
    max_window: i64,
    is_enough: impl Fn(&[u8]) -> bool,
) -> Result<Tail, Failure> {
    let mut window = FIRST_WINDOW;
    loop {
        let mut request = *request;
        request.set_stream(stream);
        request.follow = false;
        (request.stdout_offset, request.stderr_offset) = (-window, -window);
        let mut logs = grid.jobs().logs(request);
        let mut start = None;
        let mut content = Vec::new();
        let mut lost = 0;
        while let Some(piece) = logs.next().await? {
            start.get_or_insert(piece.offset);
            content.extend_from_slice(&piece.data);
            lost += piece.lost_bytes;
        }
        let start = start.unwrap_or(0);
        // With a time to begin at, fewer bytes come than the window has room for.
        let is_short = content.len() as u64 + lost < window as u64;
        let all_there = start == 0 || is_short || window >= max_window || is_enough(&content);
        if all_there {
            let end = start as i64 + content.len() as i64 + lost as i64;
            return Ok(Tail {
                content,
                lost_bytes: lost,
                end,
            });
        }
        window *= 8;
    }
}

/// The offset of the last lines; a final line without a newline counts.
fn cut(content: &[u8], lines: usize) -> usize {
    let body = content.strip_suffix(b"\n").unwrap_or(content);
    if lines == 0 {
        return content.len();
    }
    let newlines = body
        .iter()
        .enumerate()
        .rev()
        .filter(|(_, byte)| **byte == b'\n');
    newlines.map(|(at, _)| at + 1).nth(lines - 1).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_lines_are_cut_off() {
        let table: [(&[u8], usize, &[u8]); 7] = [
            (b"a\nb\nc\n", 2, b"b\nc\n"),
            (b"a\nb\nc", 2, b"b\nc"),
            (b"a\nb\n", 5, b"a\nb\n"),
            (b"a\n\n", 1, b"\n"),
            (b"a\n", 0, b""),
            (b"", 3, b""),
            (b"a", 1, b"a"),
        ];
        for (content, lines, expected) in table {
            assert_eq!(&content[cut(content, lines)..], expected);
        }
    }
}
