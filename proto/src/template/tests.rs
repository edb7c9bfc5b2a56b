#![allow(clippy::unwrap_used)]
use super::*;

fn value(name: &str) -> Option<String> {
    match name {
        "index" => Some("7".to_owned()),
        "row.a_b" => Some("x y".to_owned()),
        _ => None,
    }
}

#[test]
fn every_case_of_the_table_holds() {
    let mut cases = 0;
    for line in include_str!("cases.tsv")
        .lines()
        .filter(|line| !line.starts_with('#'))
    {
        let [text, expanded, names, escaped] = line.split('\t').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        assert_eq!(
            expand(text, value).as_deref().unwrap_or("-"),
            expanded,
            "{text}"
        );
        assert_eq!(placeholders(text).join(" "), names, "{text}");
        assert_eq!(literal(text), escaped, "{text}");
        assert_eq!(is_fixed(text), text == expanded, "{text}");
        cases += 1;
    }
    assert!(cases > 10);
}

/// All texts of up to nine letters, of those that mean anything to braces.
#[test]
fn any_text_survives() {
    const LETTERS: [char; 4] = ['{', '}', '$', 'a'];
    for number in 0..4_usize.pow(9) {
        let text: String = (0..9)
            .map(|place| LETTERS[number >> (2 * place) & 3])
            .collect();
        for text in [&text[..], &text[..4]] {
            let escaped = literal(text);
            assert_eq!(expand(&escaped, |_| None).as_deref(), Ok(text), "{escaped}");
            if !text.contains("{a") {
                assert_eq!(expand(text, |_| None).as_deref(), Ok(text));
            }
        }
    }
}

#[test]
fn older_rules_halve_every_doubled_brace() {
    for (text, expected) in [
        ("{{index}} }} {{", Ok("{index} } {")),
        ("{{{index}}}", Ok("{7}")),
        ("{\"a\":{\"b\":1}}", Ok("{\"a\":{\"b\":1}")),
        ("{}, ${index}", Ok("{}, ${index}")),
        ("{nosuch}", Err("nosuch".to_owned())),
    ] {
        assert_eq!(
            expand_halving(text, value),
            expected.map(str::to_owned),
            "{text}"
        );
    }
}

#[test]
fn megabytes_of_opening_braces_are_read_once() {
    let begun = std::time::Instant::now();
    assert!(placeholders(&"{a".repeat(2 << 20)).is_empty());
    assert!(begun.elapsed().as_secs() < 30, "{:?}", begun.elapsed());
}

#[test]
fn what_is_known_is_filled_in_and_the_rest_stays_a_template() {
    let known = |name: &str| (name == "a").then(|| "{b}!".to_owned());
    for (text, expected) in [
        ("{a}{c}{{a}}", "{b}!{c}{{a}}"),
        ("${a} {} {\"a\":{a}}", "${a} {} {\"a\":{b}!}"),
        ("", ""),
        ("é{a}", "é{b}!"),
    ] {
        assert_eq!(fill(text, known), expected, "{text}");
    }
}
