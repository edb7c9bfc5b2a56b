//! Writes Slurm's lists of hosts: `n[01-04],login`.

/// The longest number that goes into a range. The names of workers that joined by a token end in longer ones.
const MAX_DIGITS: usize = 9;

/// Joins names in their order, with neighbours that differ only in their number in one bracket.
pub fn join(names: &[impl AsRef<str>]) -> String {
    let split: Vec<(&str, &str)> = names
        .iter()
        .map(|name| split_number(name.as_ref()))
        .collect();
    let share_bracket = |left: &(&str, &str), right: &(&str, &str)| {
        left.0 == right.0 && !left.1.is_empty() && !right.1.is_empty()
    };

    let groups: Vec<String> = split.chunk_by(share_bracket).map(bracket).collect();
    groups.join(",")
}

/// The key that sorts `n2` before `n10`.
pub fn sort_key(name: &str) -> (String, usize, String) {
    let (prefix, digits) = split_number(name);
    (prefix.to_owned(), digits.len(), digits.to_owned())
}

fn split_number(name: &str) -> (&str, &str) {
    match name.bytes().rev().take_while(u8::is_ascii_digit).count() {
        digits @ ..=MAX_DIGITS => name.split_at(name.len() - digits),
        _ => (name, ""),
    }
}

fn bracket(group: &[(&str, &str)]) -> String {
    let (prefix, first) = group[0];
    if group.len() == 1 {
        return format!("{prefix}{first}");
    }

    let range = |run: &[(&str, &str)]| match run {
        [(_, first), .., (_, last)] => format!("{first}-{last}"),
        _ => run[0].1.to_owned(),
    };
    let runs = group.chunk_by(|left, right| follows(left.1, right.1));
    format!(
        "{prefix}[{}]",
        runs.map(range).collect::<Vec<_>>().join(",")
    )
}

/// Whether `next` is the number after `digits`, with the same padding.
fn follows(digits: &str, next: &str) -> bool {
    let number: u64 = digits.parse().unwrap_or_default();
    next == format!("{:0width$}", number + 1, width = digits.len())
}

#[cfg(test)]
mod tests {
    use cli_base::grammar::slurm::hosts;

    use super::*;

    #[test]
    fn a_list_reads_back_as_the_same_names() {
        for list in [
            "",
            "b,n[1-2,03-04],a,n[2,9-10]",
            "n[08-11],n",
            "w-12345678901234567890,w-12345678901234567891",
        ] {
            assert_eq!(join(&hosts(list).unwrap()), list);
        }
    }
}
