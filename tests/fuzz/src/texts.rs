//! Placeholders in texts.

use proto::template;

pub(crate) fn run(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    let names = template::placeholders(text);
    let mut asked = Vec::new();
    let expanded = template::expand(text, |name| {
        asked.push(name.to_owned());
        Some(String::new())
    });
    assert_eq!(asked, names, "what is listed is what is asked for");
    assert!(expanded.is_ok_and(|expanded| expanded.len() <= text.len()));
    if names.is_empty() && !text.contains("{{") {
        assert_eq!(
            template::expand(text, |_| None).as_deref(),
            Ok(text),
            "a text without placeholders stays as it is"
        );
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let texts = [
        "--seed {index}",
        "{{index}} {row.a_b}",
        "${X:-${HOME}} {} {{ x }}",
        r#"{"a":{"b":1}}"#,
        "é{line}é {",
    ];
    texts.map(|text| text.as_bytes().to_vec()).into()
}
