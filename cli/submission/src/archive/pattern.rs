//! One line of an ignore file, as gitignore(5) defines it.
//!
//! Glob libraries differ from git in braces, classes, escapes and trailing blanks. Python's `_ship/pattern.py` has the same
//! rules, and `python/tests/test_ship_git.py` compares both with git.

/// A pattern, which matches bytes rather than characters.
pub(super) struct Pattern {
    /// False for a line that begins with `!`.
    pub ignores: bool,
    only_directories: bool,
    /// Whether it describes the whole path below its file's directory, and not only the last name.
    is_anchored: bool,
    /// A run among the names is `**`, and within a name `*`.
    names: Vec<Part<Vec<Part<Byte>>>>,
}

#[derive(PartialEq)]
enum Part<T> {
    One(T),
    /// Any number of elements.
    Run,
}

#[derive(PartialEq)]
enum Byte {
    Exact(u8),
    Any,
    Class {
        members: Box<[u8]>,
        is_negated: bool,
    },
}

/// A pattern with an unclosed `[`, an unknown `[:class:]` or a `\` at its end. In git it matches nothing.
pub(super) struct InvalidPatternError;

impl Pattern {
    /// Parses a line without its end; `None` for a comment or a blank line.
    pub fn parse(line: &[u8]) -> Result<Option<Self>, InvalidPatternError> {
        let end = line
            .iter()
            .rposition(|byte| *byte != b' ')
            .map_or(0, |last| last + 1);
        let escaped_blanks = line[..end]
            .iter()
            .rev()
            .take_while(|byte| **byte == b'\\')
            .count()
            % 2;
        let line = &line[..line.len().min(end + escaped_blanks)];
        if matches!(line, [] | [b'#', ..]) {
            return Ok(None);
        }
        let (ignores, line) = line
            .strip_prefix(b"!")
            .map_or((true, line), |rest| (false, rest));
        let (only_directories, line) = line
            .strip_suffix(b"/")
            .map_or((false, line), |rest| (true, rest));
        let names = names(line.strip_prefix(b"/").unwrap_or(line)).ok_or(InvalidPatternError)?;
        Ok(Some(Self {
            ignores,
            only_directories,
            is_anchored: line.contains(&b'/'),
            names,
        }))
    }

    /// Whether it matches the path with these names, below its file's directory.
    pub fn matches(&self, path: &[&[u8]], is_directory: bool) -> bool {
        let path = if self.is_anchored {
            path
        } else {
            &path[path.len().saturating_sub(1)..]
        };
        let fits = |wanted: &Byte, byte: &u8| match wanted {
            Byte::Exact(wanted) => wanted == byte,
            Byte::Any => true,
            Byte::Class {
                members,
                is_negated,
            } => members.contains(byte) != *is_negated,
        };
        (is_directory || !self.only_directories)
            && matches(&self.names, path, |parts, name| matches(parts, name, fits))
    }
}

/// One line for each alternative of `{a,b}`, which only `.millgridignore` has; `None` if they exceed `space` bytes.
pub(super) fn expand_braces(line: &[u8], space: &mut usize) -> Option<Vec<Vec<u8>>> {
    let mut pending = vec![line.to_vec()];
    let mut lines = Vec::new();
    while let Some(line) = pending.pop() {
        let braces: Vec<usize> = (0..line.len())
            .filter(|at| b"{}".contains(&line[*at]))
            .collect();
        let is_group = |open: usize, close: usize| {
            [line[open], line[close]] == *b"{}"
                && line[open..close].contains(&b',')
                && !line[..open].ends_with(b"\\")
        };
        let Some(&[open, close]) = braces.windows(2).find(|pair| is_group(pair[0], pair[1])) else {
            lines.push(line);
            continue;
        };
        for choice in line[open + 1..close].split(|byte| *byte == b',') {
            let expanded = [&line[..open], choice, &line[close + 1..]].concat();
            *space = space.checked_sub(expanded.len())?;
            pending.push(expanded);
        }
    }
    Some(lines)
}

fn names(mut rest: &[u8]) -> Option<Vec<Part<Vec<Part<Byte>>>>> {
    let mut names = Vec::new();
    let mut name = Vec::new();
    loop {
        let part;
        (part, rest) = match rest {
            [] | [b'/', ..] | [b'\\', b'/', ..] => {
                let is_run = name.len() > 1 && name.iter().all(|part| *part == Part::Run);
                names.extend(is_run.then_some(Part::Run));
                // Only `**/` can stand for no name at all.
                let name = std::mem::take(&mut name);
                names.extend((!is_run || !rest.starts_with(b"/")).then_some(Part::One(name)));
                let Some(slash) = rest.iter().position(|byte| *byte == b'/') else {
                    return Some(names);
                };
                rest = &rest[slash + 1..];
                continue;
            }
            [b'*', rest @ ..] => (Part::Run, rest),
            [b'?', rest @ ..] => (Part::One(Byte::Any), rest),
            [b'[', rest @ ..] => class(rest).map(|(class, rest)| (Part::One(class), rest))?,
            _ => literal(rest).map(|(byte, rest)| (Part::One(Byte::Exact(byte)), rest))?,
        };
        name.push(part);
    }
}

fn literal(text: &[u8]) -> Option<(u8, &[u8])> {
    text.strip_prefix(b"\\")
        .unwrap_or(text)
        .split_first()
        .map(|(byte, rest)| (*byte, rest))
}

/// Parses the text after a `[`, and returns what follows its `]`.
fn class(text: &[u8]) -> Option<(Byte, &[u8])> {
    let is_negated = matches!(text, [b'!' | b'^', ..]);
    let mut rest = &text[usize::from(is_negated)..];
    let mut members = [false; 256];
    loop {
        let bracketed = rest
            .strip_prefix(b"[:")
            .and_then(|inner| inner.split(|byte| *byte == b']').next());
        if let Some(name) = bracketed.and_then(|inner| inner.strip_suffix(b":")) {
            (0..128)
                .filter(named_class(name)?)
                .for_each(|byte| members[usize::from(byte)] = true);
            rest = rest.get(name.len() + "[::]".len()..)?;
        } else {
            let (first, after) = literal(rest)?;
            let last;
            (last, rest) = match after {
                [b'-', next, ..] if *next != b']' => literal(&after[1..])?,
                _ => (first, after),
            };
            members[usize::from(first)..=usize::from(last.max(first))].fill(true);
        }
        if let Some(rest) = rest.strip_prefix(b"]") {
            let members = (0..=u8::MAX)
                .filter(|byte| members[usize::from(*byte)])
                .collect();
            return Some((
                Byte::Class {
                    members,
                    is_negated,
                },
                rest,
            ));
        }
    }
}

fn named_class(name: &[u8]) -> Option<fn(&u8) -> bool> {
    Some(match name {
        b"alnum" => u8::is_ascii_alphanumeric,
        b"alpha" => u8::is_ascii_alphabetic,
        b"blank" => |byte| b" \t".contains(byte),
        b"cntrl" => u8::is_ascii_control,
        b"digit" => u8::is_ascii_digit,
        b"graph" => u8::is_ascii_graphic,
        b"lower" => u8::is_ascii_lowercase,
        b"print" => |byte| !byte.is_ascii_control(),
        b"punct" => u8::is_ascii_punctuation,
        b"space" => |byte| b" \t\n\r".contains(byte),
        b"upper" => u8::is_ascii_uppercase,
        b"xdigit" => u8::is_ascii_hexdigit,
        _ => return None,
    })
}

/// After a mismatch only the latest run takes another element, so the time is never exponential.
fn matches<T, E>(parts: &[Part<T>], elements: &[E], fits: impl Fn(&T, &E) -> bool) -> bool {
    let mut part = 0;
    let mut element = 0;
    let mut retry = None;
    loop {
        (part, element) = match (parts.get(part), elements.get(element), retry) {
            (None, None, _) => return true,
            (Some(Part::Run), ..) => {
                retry = Some((part, element + 1));
                (part + 1, element)
            }
            (Some(Part::One(wanted)), Some(found), _) if fits(wanted, found) => {
                (part + 1, element + 1)
            }
            (_, Some(_), Some(retry)) => retry,
            _ => return false,
        };
    }
}
