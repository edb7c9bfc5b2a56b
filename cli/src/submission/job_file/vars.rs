//! Variables of a job file: `vars`, overridden by `--set`.

use std::{cell::RefCell, collections::BTreeMap, collections::BTreeSet};

use proto::template;

/// Names and their texts, which may name others.
#[derive(Debug, Default)]
pub struct Vars {
    values: BTreeMap<String, String>,
    used: RefCell<BTreeSet<String>>,
    /// Values without variables in them: each is filled once, however often it is named.
    filled: RefCell<BTreeMap<String, String>>,
}

impl Vars {
    /// Adds or replaces a variable.
    pub fn set(&mut self, name: &str, value: String) {
        self.values.insert(name.to_owned(), value);
    }

    /// Whether any text has used the variable.
    pub fn was_used(&self, name: &str) -> bool {
        self.used.borrow().contains(name)
    }

    /// All names.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.values.keys().map(String::as_str)
    }

    /// A text with all variables in it replaced; other placeholders stay.
    pub fn fill(&self, text: &str) -> Result<String, String> {
        self.fill_within(text, &mut Vec::new())
    }

    fn fill_within<'v>(&'v self, text: &str, within: &mut Vec<&'v str>) -> Result<String, String> {
        let mut problem = None;
        let filled = template::fill(text, |name| {
            let (name, value) = self.values.get_key_value(name)?;
            self.used.borrow_mut().insert(name.clone());
            if problem.is_some() {
                return None;
            }
            if let Some(filled) = self.filled.borrow().get(name) {
                return Some(filled.clone());
            }
            if within.contains(&name.as_str()) {
                problem = Some(format!("the variable `{name}` is part of its own value"));
                return None;
            }
            within.push(name);
            let filled = self.fill_within(value, within);
            within.pop();
            let filled = filled.map_err(|inner| problem = Some(inner)).ok()?;
            self.filled.borrow_mut().insert(name.clone(), filled.clone());
            Some(filled)
        });
        match problem {
            None if filled.len() > proto::limits::SPEC_BYTES => {
                Err("with its variables the text is too long".to_owned())
            }
            None => Ok(filled),
            Some(problem) => Err(problem),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_may_name_others_but_not_themselves() {
        let mut vars = Vars::default();
        for (name, value) in [("a", "1"), ("b", "{a}/{index}"), ("c", "{d}"), ("d", "{c}")] {
            vars.set(name, value.to_owned());
        }
        assert_eq!(vars.fill("x{b}{{a}}{line}").unwrap(), "x1/{index}{{a}}{line}");
        assert!(vars.fill("{c}").unwrap_err().contains("its own value"));
        assert!(vars.was_used("a") && !vars.was_used("e"));
    }

    #[test]
    fn a_text_that_grows_without_end_is_refused() {
        let mut vars = Vars::default();
        vars.set("x0", "x".repeat(100));
        vars.set("y0", String::new());
        for level in 1..40 {
            vars.set(&format!("x{level}"), format!("{{x{}}}", level - 1).repeat(10));
            vars.set(&format!("y{level}"), format!("{{y{}}}", level - 1).repeat(10));
        }
        assert!(vars.fill("{x39}").is_err());
        assert_eq!(vars.fill("{y39}").unwrap(), "");
    }
}
