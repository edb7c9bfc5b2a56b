//! Slurm's lists of hosts: `n[01-04],login`.

/// Names that one list of hosts may stand for.
const MAX_HOSTS: usize = 65_536;
/// Bytes of a name that a range stands for, as in DNS.
const MAX_NAME_BYTES: usize = 255;

/// The names that `a[1-3,5],b` stands for; `None` if it can't be read, or stands for too many.
pub fn hosts(list: &str) -> Option<Vec<String>> {
    let mut hosts = Vec::new();
    let mut rest = list;
    while !rest.is_empty() {
        let end = rest.find([',', '[']).unwrap_or(rest.len());
        let (prefix, behind) = rest.split_at(end);
        rest = match behind.strip_prefix('[') {
            None => {
                hosts.push(prefix.to_owned());
                behind.strip_prefix(',').unwrap_or(behind)
            }
            Some(behind) => {
                let (ranges, behind) = behind.split_once(']')?;
                for range in ranges.split(',') {
                    let (first, last) = range.split_once('-').unwrap_or((range, range));
                    let low = first.parse::<usize>().ok()?;
                    let high = last.parse::<usize>().ok()?;
                    if low > high
                        || high - low >= MAX_HOSTS - hosts.len()
                        || prefix.len() + first.len() > MAX_NAME_BYTES
                    {
                        return None;
                    }
                    // `[01-10]` keeps its zeros.
                    hosts
                        .extend((low..=high).map(|number| {
                            format!("{prefix}{number:0width$}", width = first.len())
                        }));
                }
                // Slurm takes nothing behind the bracket either.
                if behind.is_empty() {
                    behind
                } else {
                    behind.strip_prefix(',')?
                }
            }
        };
        if hosts.len() >= MAX_HOSTS {
            return None;
        }
    }
    Some(hosts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_hosts_are_those_of_slurm() {
        for (list, expected) in [
            ("a[1-3,5],b", Some("a1 a2 a3 a5 b")),
            ("node1", Some("node1")),
            ("n[08-11]", Some("n08 n09 n10 n11")),
            ("a[01-03]x,b", None),
            ("a[1", None),
            ("a[0-99999999]", None),
            ("", Some("")),
        ] {
            assert_eq!(
                hosts(list).map(|hosts| hosts.join(" ")).as_deref(),
                expected,
                "{list}"
            );
        }
        assert_eq!(hosts(&format!("{}[1-60000]", "n".repeat(500_000))), None);
    }
}
