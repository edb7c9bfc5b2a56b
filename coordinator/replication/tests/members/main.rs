//! Membership changes, as scenarios that people can read: every line of `scenarios.txt` is a command, with what became
//! of it behind the arrow. `UPDATE_GOLDEN=1` rewrites it.

#![allow(clippy::unwrap_used)]

mod group;

use std::{env, fs};

use group::Group;

/// Column at which the arrows stand.
const ARROW: usize = 28;

#[test]
fn members_change_as_the_scenarios_say() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/members/scenarios.txt");
    let written = fs::read_to_string(path).unwrap();
    let mut group = Group::new(1);
    let lines = written.lines().map(|line| {
        let command = line.split("->").next().unwrap_or_default().trim_end();
        if command.is_empty() || command.starts_with('#') {
            return line.to_owned();
        }
        let words: Vec<&str> = command.split(' ').collect();
        let number = |index: usize| words[index].parse::<u64>().unwrap();
        let said = match words[0] {
            "group" => {
                group = Group::new(number(1));
                String::new()
            }
            "lose" => group.lose(number(1)),
            "return" => group.come_back(number(1)),
            "wait" => group.wait(number(1)),
            "lead" => group.lead(number(1)),
            "begin" => group.begin(number(1)),
            "join" => group.join(words[1], number(2), words.get(3) == Some(&"ready")),
            "invite" => group.invite(words[1]),
            "remove" => group.remove(words[1]),
            other => panic!("no command `{other}`"),
        };
        let result = [said, group.members()]
            .into_iter()
            .filter(|text| !text.is_empty())
            .collect::<Vec<_>>()
            .join("; ");
        let line = format!("{command:ARROW$} -> {result}");
        line.trim_end_matches([' ', '-', '>']).to_owned()
    });
    let now = lines.collect::<Vec<_>>().join("\n") + "\n";
    if env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(path, now).unwrap();
    } else {
        assert_eq!(written, now, "UPDATE_GOLDEN=1 rewrites {path}");
    }
}

#[test]
fn an_invitation_beyond_the_limit_is_refused_until_others_expire() {
    let mut group = Group::new(3);
    for number in 0..256 {
        assert_eq!(group.invite(&format!("n{number}")), "");
    }

    let refusal = "refused: 256 other names are invited and have not joined";
    assert_eq!(group.invite("c4"), refusal);
    assert_eq!(group.invite("n0"), "", "an open invitation can be renewed");

    group.wait(601);
    assert_eq!(group.invite("c4"), "");
}
