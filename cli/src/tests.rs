//! Rules that hold for the whole grammar.

use clap::{Command, CommandFactory};

use super::Cli;

/// A command and all verbs below it.
fn all(command: &Command) -> Vec<&Command> {
    std::iter::once(command)
        .chain(command.get_subcommands().flat_map(all))
        .collect()
}

#[test]
fn every_example_of_every_help_is_understood() {
    let command = Cli::command();
    let examples: Vec<String> = all(&command)
        .iter()
        .filter_map(|verb| Some(verb.get_before_help()?.to_string()))
        .collect();
    let lines = examples
        .iter()
        .flat_map(|text| text.lines())
        .flat_map(|line| line.split(" # ").next());
    let mut count = 0;
    for example in lines.flat_map(|line| line.split("  millgrid ").skip(1)) {
        let words = shlex::split(&format!("millgrid {example}")).unwrap();
        let words = words
            .into_iter()
            .take_while(|word| !["<", ">", "|"].contains(&word.as_str()));
        command
            .clone()
            .try_get_matches_from(words)
            .unwrap_or_else(|error| panic!("{example}: {error}"));
        count += 1;
    }
    assert!(count > 100, "only {count} examples were found");
}

#[test]
#[cfg(all(feature = "aws", target_os = "linux"))]
fn the_help_of_every_verb_begins_with_examples() {
    for verb in Cli::command()
        .get_subcommands()
        .filter(|verb| !verb.is_hide_set())
    {
        assert!(
            verb.get_before_help().is_some(),
            "`{}` has none",
            verb.get_name()
        );
    }
}

#[test]
fn options_read_the_variables_of_their_names() {
    let command = Cli::command();
    let verbs =
        ["submit", "run"].map(|verb| (command.find_subcommand(verb).unwrap(), "MILLGRID_SUBMIT_"));
    for (verb, prefix) in verbs.into_iter().chain([(&command, "MILLGRID_")]) {
        for (long, option) in verb
            .get_arguments()
            .filter_map(|option| Some((option.get_long()?, option)))
        {
            let name = format!("{prefix}{}", long.to_uppercase().replace('-', "_"));
            let expected = (!["request-id", "plan"].contains(&long)).then_some(name.as_str());
            assert_eq!(
                option.get_env().and_then(|name| name.to_str()),
                expected,
                "{} --{long}",
                verb.get_name()
            );
        }
    }
}
