//! Variables of a job file (`vars`, overridden by `--set`), and the budget for everything that the file expands to.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use proto::{limits::SPEC_BYTES, template};

/// Bytes that a job file may expand to, with its variables replaced, its scripts read, and its defaults counted once for
/// each job.
const MAX_EXPANDED_BYTES: usize = 128 << 20;

/// Names and their texts, which may name others.
#[derive(Debug, Default)]
pub struct Vars {
    values: Rc<BTreeMap<String, String>>,
    /// The variables that aren't replaced.
    hidden: BTreeSet<String>,
    /// The variables that were used, without variables in them: each is filled once, however often it is named.
    filled: RefCell<BTreeMap<String, String>>,
    expanded_bytes: Rc<Cell<usize>>,
}

impl Vars {
    /// Adds or replaces a variable.
    pub fn set(&mut self, name: &str, value: String) {
        Rc::make_mut(&mut self.values).insert(name.to_owned(), value);
    }

    /// Whether any text has used the variable.
    pub fn was_used(&self, name: &str) -> bool {
        self.filled.borrow().contains_key(name)
    }

    /// The same variables and budget, but with none used yet. Those in `hidden` stay placeholders.
    pub fn unused_copy(&self, hidden: BTreeSet<String>) -> Self {
        Self {
            values: Rc::clone(&self.values),
            hidden,
            filled: RefCell::default(),
            expanded_bytes: Rc::clone(&self.expanded_bytes),
        }
    }

    /// Whether there is a variable with this name.
    pub fn has(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// All names.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.values.keys().map(String::as_str)
    }

    /// Counts bytes that the file expands to; an error once they exceed [`MAX_EXPANDED_BYTES`].
    pub fn charge(&self, bytes: usize) -> Result<(), String> {
        let total = self.expanded_bytes.get().saturating_add(bytes);
        self.expanded_bytes.set(total);
        if total > MAX_EXPANDED_BYTES {
            let most = MAX_EXPANDED_BYTES >> 20;
            return Err(format!(
                "the file expands to more than {most} MiB; split it into several files"
            ));
        }
        Ok(())
    }

    /// A text with all variables in it replaced; other placeholders stay.
    pub fn fill(&self, text: &str) -> Result<String, String> {
        self.resolve(text)?;
        self.substitute(text)
    }

    /// Fills every variable that `text` depends on, depth first. A chain may be as long as the file, so this doesn't recurse.
    fn resolve(&self, text: &str) -> Result<(), String> {
        enum Visit<'v> {
            Enter(&'v str),
            Leave(&'v str, &'v str),
        }
        let mut visits: Vec<Visit<'_>> = template::placeholders(text)
            .into_iter()
            .map(Visit::Enter)
            .collect();
        let mut entered = BTreeSet::new();
        while let Some(visit) = visits.pop() {
            match visit {
                Visit::Enter(name) => {
                    let is_due = !self.was_used(name) && !self.hidden.contains(name);
                    let Some(value) = self.values.get(name).filter(|_| is_due) else {
                        continue;
                    };
                    if !entered.insert(name) {
                        return Err(format!("the variable `{name}` is part of its own value"));
                    }
                    visits.push(Visit::Leave(name, value));
                    visits.extend(template::placeholders(value).into_iter().map(Visit::Enter));
                }
                Visit::Leave(name, value) => {
                    let filled = self.substitute(value)?;
                    self.filled.borrow_mut().insert(name.to_owned(), filled);
                }
            }
        }
        Ok(())
    }

    /// Replaces the variables that are filled already. It stops copying as soon as the text is too long.
    fn substitute(&self, text: &str) -> Result<String, String> {
        let values = self.filled.borrow();
        let mut inserted = 0_usize;
        let filled = template::fill(text, |name| {
            let value = values.get(name)?;
            inserted = inserted.saturating_add(value.len());
            (inserted <= SPEC_BYTES).then(|| value.clone())
        });
        if inserted.max(filled.len()) > SPEC_BYTES {
            return Err(format!(
                "the text is too long: more than {} KiB with its variables replaced",
                SPEC_BYTES >> 10
            ));
        }
        self.charge(filled.len())?;
        Ok(filled)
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
        assert_eq!(
            vars.fill("x{b}{{a}}{line}").unwrap(),
            "x1/{index}{{a}}{line}"
        );
        assert!(vars.fill("{c}").unwrap_err().contains("its own value"));
        assert!(vars.was_used("a"));
        assert!(!vars.was_used("e"));
    }

    #[test]
    fn a_text_that_grows_without_end_is_refused() {
        let mut vars = Vars::default();
        vars.set("x0", "x".repeat(100));
        vars.set("y0", String::new());
        for level in 1..40 {
            vars.set(
                &format!("x{level}"),
                format!("{{x{}}}", level - 1).repeat(10),
            );
            vars.set(
                &format!("y{level}"),
                format!("{{y{}}}", level - 1).repeat(10),
            );
        }
        assert!(vars.fill("{x39}").is_err());
        assert_eq!(vars.fill("{y39}").unwrap(), "");
    }

    #[test]
    fn a_chain_may_be_of_any_length() {
        let mut vars = Vars::default();
        vars.set("v0", "end".to_owned());
        (1..=20_000).for_each(|link| vars.set(&format!("v{link}"), format!("{{v{}}}", link - 1)));
        assert_eq!(vars.fill("{v20000} {v7}").unwrap(), "end end");
    }

    #[test]
    fn neither_one_text_nor_all_together_outgrow_their_limit() {
        let mut vars = Vars::default();
        vars.set("a", "x".repeat(SPEC_BYTES));
        // Without a check during the expansion, this would be 250 GB.
        assert!(
            vars.fill(&"{a}".repeat(1_000_000))
                .unwrap_err()
                .contains("256 KiB")
        );
        let refused = (0..1_000).find_map(|_| vars.fill("{a}").err());
        assert!(refused.unwrap().contains("128 MiB"));
    }
}
