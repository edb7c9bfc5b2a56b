//! The sentences that explain an attempt's end.

/// Joins two parts of a detail, either of which may be empty.
pub(crate) fn join(first: &str, second: &str) -> String {
    let separator = if first.is_empty() || second.is_empty() {
        ""
    } else {
        "; "
    };
    format!("{first}{separator}{second}")
}

pub(crate) fn out_of_memory(used_kib: u64, limit_mib: u64) -> String {
    let used_mib = used_kib.div_ceil(1024);
    match limit_mib {
        0 => format!(
            "it used {used_mib} MiB when its worker ran out of memory; it has no limit of its own"
        ),
        _ => format!("it used {used_mib} MiB and needed more; its limit is {limit_mib} MiB"),
    }
}

pub(crate) fn time_limit(run_ms: u64, limit_ms: u64) -> String {
    format!(
        "it ran for {}; its limit is {}",
        span(run_ms),
        span(limit_ms)
    )
}

pub(crate) fn stall(limit_ms: u64, is_node: bool) -> String {
    let subject = if is_node { "all nodes" } else { "it" };
    format!(
        "{subject} wrote no output and reported no progress for {}",
        span(limit_ms)
    )
}

/// A time as `--time` takes it, in whole seconds from one second on.
fn span(milliseconds: u64) -> String {
    let total_seconds = milliseconds / 1000;
    if total_seconds == 0 {
        return format!("{milliseconds}ms");
    }

    let hours = total_seconds / 3600;
    let minutes = total_seconds / 60 % 60;
    let seconds = total_seconds % 60;

    let mut text = String::new();
    for (count, unit) in [(hours, 'h'), (minutes, 'm'), (seconds, 's')] {
        if count > 0 {
            text.push_str(&count.to_string());
            text.push(unit);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_span_has_only_the_units_that_it_needs() {
        assert_eq!(
            [300, 1_004, 5_400_000, 3_603_000].map(span),
            ["300ms", "1s", "1h30m", "1h3s"]
        );
    }
}
