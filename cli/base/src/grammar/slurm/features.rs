//! The expressions of Slurm's `--constraint`. A feature is a worker's label here.

use std::{iter::Peekable, str::Chars};

use proto::{limits, v1::Constraint};

use crate::grammar::{Malformed, needs};

/// Levels of brackets. Slurm has two.
const MAX_DEPTH: usize = 4;
/// Bytes of an expression, whose features are copied when it is multiplied out.
const MAX_BYTES: usize = 32 << 10;

/// Clauses that must all hold, each with features of which one must be there.
type Clauses = Vec<Vec<String>>;

/// Reads `a&b`, `a,b`, `a|b`, `[a|b]` and `(a&b)|c`. As in Slurm, `&` and `|` apply from left to right.
pub fn constraints(text: &str) -> Result<Vec<Constraint>, Malformed> {
    if text.len() > MAX_BYTES {
        return Err(Malformed::new(format!(
            "it has more than {} KiB; name fewer features",
            MAX_BYTES >> 10
        )));
    }
    let mut letters = text.chars().peekable();
    let clauses = expression(&mut letters, 0)?;
    if letters.next().is_some() {
        return Err(malformed());
    }
    let constraint = |clause: Vec<String>| {
        if clause.len() > 1 && clause.iter().any(|feature| feature.contains(['=', '!'])) {
            return Err(Malformed::new(
                "`|` joins plain features; list a label's values as in `zone=a,b`",
            ));
        }
        needs::constraint(&clause.join("|"))
    };
    clauses.into_iter().map(constraint).collect()
}

fn malformed() -> Malformed {
    Malformed::new("not a list of features; write e.g. `a&b`, `a|b` or `(a&b)|c`")
}

fn expression(letters: &mut Peekable<Chars<'_>>, depth: usize) -> Result<Clauses, Malformed> {
    let mut clauses = operand(letters, depth)?;
    while let Some(sign) = letters.next_if(|letter| matches!(letter, '&' | ',' | '|')) {
        let right = operand(letters, depth)?;
        if sign == '|' {
            clauses = clauses
                .iter()
                .flat_map(|one| right.iter().map(move |other| [&one[..], other].concat()))
                .collect();
        } else {
            clauses.extend(right);
        }
        if clauses.len() > limits::CONSTRAINTS
            || clauses
                .iter()
                .any(|clause| clause.len() > limits::CONSTRAINT_VALUES)
        {
            let clauses = limits::CONSTRAINTS;
            let features = limits::CONSTRAINT_VALUES;
            return Err(Malformed::new(format!(
                "it needs more than {clauses} constraints of {features} features"
            )));
        }
    }
    Ok(clauses)
}

fn operand(letters: &mut Peekable<Chars<'_>>, depth: usize) -> Result<Clauses, Malformed> {
    let clauses = match letters.next_if(|letter| matches!(letter, '(' | '[') && depth < MAX_DEPTH) {
        Some(open) => {
            let clauses = expression(letters, depth + 1)?;
            letters
                .next_if_eq(&if open == '(' { ')' } else { ']' })
                .ok_or_else(malformed)?;
            clauses
        }
        None => vec![vec![feature(letters)?]],
    };
    if letters.next_if_eq(&'*').is_some() {
        let count: String = std::iter::from_fn(|| letters.next_if(char::is_ascii_digit)).collect();
        if count != "1" {
            return Err(Malformed::new(format!(
                "`*{count}` asks for a feature on some nodes only, but all nodes of a job have the same constraints"
            )));
        }
    }
    Ok(clauses)
}

fn feature(letters: &mut Peekable<Chars<'_>>) -> Result<String, Malformed> {
    let mut name = String::new();
    // Behind a `=`, commas separate a label's values.
    while let Some(letter) = letters
        .next_if(|letter| !"&|()[]*".contains(*letter) && (*letter != ',' || name.contains('=')))
    {
        name.push(letter);
    }
    if name.is_empty() {
        Err(malformed())
    } else {
        Ok(name)
    }
}
