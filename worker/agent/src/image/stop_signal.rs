//! The signal with which an image wants its program to be stopped (`STOPSIGNAL`).

use proto::v1::JobSpec;

use super::manifest::Config;

/// The signals from 1 on, as x86-64 and ARM64 number them.
const NAMES: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2",
    "PIPE", "ALRM", "TERM", "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG",
    "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO", "PWR", "SYS",
];
/// The real-time signals, as container runtimes number them whatever the image's C library is.
const FIRST_REAL_TIME: i32 = 34;
const LAST_REAL_TIME: i32 = 64;

/// The number of a task's stop signal; `None`: SIGTERM.
pub fn choose(config: &Config, spec: &JobSpec) -> Option<i32> {
    // A program saves its checkpoint at SIGTERM, and death by another signal counts as a crash.
    if spec.checkpoint.is_some() {
        return None;
    }
    parse(config.stop_signal.as_deref()?)
}

/// Reads `SIGQUIT`, `quit`, `3` or `SIGRTMIN+3`.
fn parse(text: &str) -> Option<i32> {
    let text = text.to_ascii_uppercase();
    let name = text.strip_prefix("SIG").unwrap_or(&text);

    let number = if let Some(offset) = name.strip_prefix("RTMIN") {
        real_time(FIRST_REAL_TIME, offset)?
    } else if let Some(offset) = name.strip_prefix("RTMAX") {
        real_time(LAST_REAL_TIME, offset)?
    } else if let Some((number, _)) = (1..).zip(NAMES).find(|(_, known)| *known == name) {
        number
    } else {
        name.parse().ok()?
    };
    (1..=LAST_REAL_TIME).contains(&number).then_some(number)
}

fn real_time(base: i32, offset: &str) -> Option<i32> {
    if offset.is_empty() {
        return Some(base);
    }
    base.checked_add(offset.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signal_has_a_name_or_a_number() {
        for (text, expected) in [
            ("SIGQUIT", Some(libc::SIGQUIT)),
            ("winch", Some(libc::SIGWINCH)),
            ("SIGSYS", Some(libc::SIGSYS)),
            ("2", Some(libc::SIGINT)),
            ("SIGRTMIN+3", Some(37)),
            ("RTMAX", Some(64)),
            ("RTMAX+2147483647", None),
            ("0", None),
            ("-9", None),
            ("SIGNONE", None),
            ("", None),
        ] {
            assert_eq!(parse(text), expected, "{text}");
        }
    }
}
