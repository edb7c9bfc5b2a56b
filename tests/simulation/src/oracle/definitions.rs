//! The invariant of job definitions: a request makes one revision, which keeps its body (D1).

use proto::internal::{Entry, command::Command};
use scheduler::{Applied, Outcome};

use super::Oracle;

impl Oracle {
    /// Checks the registrations of an entry that has been applied. Each request has a body of its own.
    pub(super) fn check_definitions(&mut self, entry: &Entry, applied: &Applied) {
        for (command, outcome) in entry.commands.iter().zip(&applied.outcomes) {
            let (Some(Command::RegisterDefinition(register)), Ok(Outcome::Definition(id))) =
                (&command.command, outcome)
            else {
                continue;
            };
            if let Some(first) = self
                .definitions
                .insert(register.body.clone(), id.clone())
                .filter(|first| first != id)
            {
                self.violated("D1", format!("one request made {first:?} and {id:?}"));
            }
            // The clients register too little for an inactive revision to be deleted.
            let lost = self.definitions.iter().find(|(body, id)| {
                self.state
                    .definition(id)
                    .is_none_or(|one| one.body != **body)
            });
            if let Some((_, id)) = lost {
                self.violated("D1", format!("{id:?} has lost its body"));
            }
        }
    }
}
