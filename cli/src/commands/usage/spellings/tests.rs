use clap::{Command, CommandFactory};

use super::{TABLE, for_error, for_script, rows};
use crate::Cli;

fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

/// The advice for a command line that must not parse.
fn advice_for(root: &mut Command, line: &str) -> Option<&'static str> {
    let words = words(line);
    let error = root.try_get_matches_from_mut(&words).expect_err(line);
    for_error(&error, root, &words)
}

/// The full name of a command in a heading.
fn full_name(command: &str) -> String {
    match command {
        "millgrid" => command.to_owned(),
        _ => format!("millgrid {command}"),
    }
}

/// Checks the subcommands and flags of a line such as `millgrid job set JOB --time 1h`.
fn assert_exists(root: &Command, line: &str) {
    let mut command = root;
    for word in line.split(' ').skip(1).take_while(|word| *word != "--") {
        if word.starts_with('-') {
            let has_flag = command.get_arguments().any(|option| {
                let long = option.get_long().map(|long| format!("--{long}"));
                let short = option.get_short().map(|short| format!("-{short}"));
                [long, short].contains(&Some(word.to_owned()))
            });
            assert!(has_flag, "`{line}`: there is no `{word}`");
        } else if command.has_subcommands() {
            command = command.find_subcommand(word).expect(line);
        }
    }
}

#[test]
fn every_line_of_the_table_is_understood() {
    let is_row = |line: &&str| !line.is_empty() && !line.starts_with(['#', '[']);
    assert_eq!(TABLE.lines().filter(is_row).count(), rows().len());
}

#[test]
#[cfg(all(feature = "aws", target_os = "linux"))]
fn every_suggested_command_and_flag_exists() {
    let mut root = Cli::command();
    root.build();

    for row in rows() {
        for code in row.advice.split('`').skip(1).step_by(2) {
            if code.starts_with("millgrid ") {
                assert_exists(&root, code);
                continue;
            }

            assert!(
                code.starts_with('-'),
                "`{code}` is neither a command nor a flag"
            );
            for command in row.commands.split(", ") {
                assert_exists(&root, &format!("{} {code}", full_name(command)));
            }
        }
    }
}

#[test]
#[cfg(all(feature = "aws", target_os = "linux"))]
fn every_mistake_gets_its_hint() {
    let mut root = Cli::command();
    for row in rows() {
        for command in row.commands.split(", ").map(full_name) {
            for mistake in row.mistakes.split(", ") {
                let typed = match mistake.strip_prefix("word after ") {
                    Some(flag) => format!("{flag}4"),
                    None => mistake
                        .replace("value of ", "")
                        .replace("missing argument", ""),
                };

                let line = format!("{command} {typed}");
                assert_eq!(advice_for(&mut root, &line), Some(row.advice), "{line}");
            }
        }
    }
}

#[test]
fn whole_command_lines_of_other_tools_name_our_spelling() {
    let mut root = Cli::command();
    for (line, ours) in [
        ("millgrid submit --dry-run=client -f job.toml", "`--plan`"),
        ("millgrid submit --gpus A100:1 -- true", "gpu_model=a100"),
        ("millgrid submit -o out.log job.sh", "`millgrid logs JOB`"),
        ("millgrid run -it ubuntu bash", "`millgrid task exec JOB`"),
        ("millgrid delete job 42", "`millgrid job rm JOB`"),
        ("millgrid get nodes -o json", "`millgrid worker ls`"),
        ("millgrid jobs logs 42", "`millgrid logs -f JOB`"),
        ("millgrid ps -aq", "`-o id`"),
    ] {
        let advice = advice_for(&mut root, line).unwrap_or_default();
        assert!(advice.contains(ours), "{line}: {advice}");
    }

    assert_eq!(advice_for(&mut root, "millgrid submit -o jsno"), None);
}

#[test]
fn spellings_with_our_meaning_work() {
    let mut root = Cli::command();
    for line in [
        "millgrid ls -a",
        "millgrid ps -a",
        "millgrid list",
        "millgrid logs -f --tail 5 42",
        "millgrid task exec -it 42 -- bash",
        "millgrid submit --job-name fit --memory 4g --num-nodes 2 -- true",
    ] {
        let parsed = root.try_get_matches_from_mut(words(line));
        parsed.unwrap_or_else(|error| panic!("{line}: {error}"));
    }
}

#[test]
fn a_value_that_became_the_script_is_explained_by_its_flag() {
    let advice = |line| {
        for_script(
            "can't read the script `4`: no",
            "millgrid run",
            &words(line),
        )
    };

    assert!(advice("millgrid run -n 4 hostname").is_some());
    assert_eq!(advice("millgrid run 4 -n 4"), None);
    assert_eq!(advice("millgrid run -- head -n 4"), None);
}
