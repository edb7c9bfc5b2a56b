//! Registering, deregistering and sharing job definitions. Only an operator changes what a shared name means.

use bytes::Bytes;
use proto::{
    ErrorReason,
    internal::{DeregisterDefinition, RegisterDefinition, ShareDefinition},
};

use super::{Transition, owner_of};
use crate::{
    Code, Outcome, Rejection, State, limits,
    submission::definitions::{Definition, DefinitionKey, holdings_of, id_of, key_of},
};

/// The AWS Batch API has signed 32-bit revisions.
const MAX_REVISION: u32 = i32::MAX.unsigned_abs();

impl State {
    pub(crate) fn admit_register(&self, register: &RegisterDefinition) -> Result<(), Rejection> {
        let owner = owner_of(&register.request);
        let name = &register.name;

        admit_definition_name(name)?;
        Rejection::at_most(
            "owner",
            owner.len(),
            limits::NAME_BYTES,
            "the owner's name has {} bytes",
        )?;
        Rejection::at_most(
            "body",
            register.body.len(),
            limits::DEFINITION_BYTES,
            "the definition has {} bytes",
        )?;

        let revision = self.definitions.highest(owner, name) + 1;
        Rejection::at_most(
            "name",
            revision,
            MAX_REVISION,
            "this name would have {} revisions",
        )?;

        self.admit_share(owner, holdings_of(&register.body))
    }

    pub(crate) fn admit_deregister(&self, asked: &DeregisterDefinition) -> Result<(), Rejection> {
        let name = &asked.name;
        let revision = asked.revision;
        let key = key_of(&asked.owner, name, revision);
        let Some(definition) = self.definitions.stored.get(&key) else {
            return Err(not_found(&asked.owner, "job definition", name, revision));
        };

        if definition.shared && !asked.by_operator {
            let message = format!(
                "job definition `{name}:{revision}` is shared, so other owners may depend on it"
            );
            let hint = "ask an operator to deregister it or to make it private";
            return Err(Rejection::new(
                Code::PermissionDenied,
                ErrorReason::DefinitionShared,
                "name",
                message,
            )
            .hint(hint));
        }

        Ok(())
    }

    pub(crate) fn admit_sharing(&self, share: &ShareDefinition) -> Result<(), Rejection> {
        let ShareDefinition { owner, name, .. } = share;
        if self.revisions_to_share(share).next().is_none() {
            let kind = "active job definition";
            return Err(not_found(owner, kind, name, share.revision));
        }

        if share.shared
            && let Some(other) = self.definitions.shared_by(name)
            && other != owner
        {
            let message = format!("the job definition `{name}` of `{other}` is already shared");
            let hint = "make that one private first";
            return Err(Rejection::conflict(ErrorReason::DefinitionShared, message).hint(hint));
        }

        Ok(())
    }

    /// The active revisions that a command selects, newest first. A command with the revision 0 shares the newest
    /// one, or makes all of them private.
    fn revisions_to_share<'s>(
        &'s self,
        share: &'s ShareDefinition,
    ) -> impl Iterator<Item = (&'s DefinitionKey, &'s Definition)> {
        let highest = if share.revision == 0 {
            u32::MAX
        } else {
            share.revision
        };
        let newest_key = key_of(&share.owner, &share.name, highest);
        let oldest_key = key_of(&share.owner, &share.name, share.revision);
        let most = if share.shared { 1 } else { usize::MAX };

        self.definitions
            .stored
            .range(newest_key..=oldest_key)
            .filter(|(_, definition)| definition.is_active())
            .take(most)
    }
}

fn admit_definition_name(name: &str) -> Result<(), Rejection> {
    let most = limits::DEFINITION_NAME_BYTES;
    let has_valid_length = (1..=most).contains(&name.len());
    let has_valid_characters = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    if has_valid_length && has_valid_characters {
        return Ok(());
    }

    let message = format!("invalid job definition name `{name:.40}`");
    let hint = format!("use 1 to {most} letters, digits, `_` and `-`");
    Err(Rejection::invalid("name", message).hint(hint))
}

fn not_found(owner: &str, kind: &str, name: &str, revision: u32) -> Rejection {
    let suffix = if revision == 0 {
        String::new()
    } else {
        format!(":{revision}")
    };
    let message = format!("`{owner:.128}` has no {kind} `{name:.128}{suffix}`");
    Rejection::new(
        Code::NotFound,
        ErrorReason::DefinitionNotFound,
        "name",
        message,
    )
    .hint("check its owner, name and revision")
}

impl Transition<'_> {
    pub fn register_definition(&mut self, register: &RegisterDefinition) -> Outcome {
        let owner = owner_of(&register.request);
        let revision = self.state.definitions.highest(owner, &register.name) + 1;
        let key = key_of(owner, &register.name, revision);

        let definition = Definition {
            // A slice would keep the whole entry in memory.
            body: Bytes::copy_from_slice(&register.body),
            shared: false,
            deregistered_index: None,
            highest: revision,
        };
        self.state.insert_definition(key.clone(), definition);

        Outcome::Definition(id_of(&key))
    }

    pub fn deregister_definition(&mut self, asked: &DeregisterDefinition) -> Outcome {
        let key = key_of(&asked.owner, &asked.name, asked.revision);
        let index = self.state.index;

        self.state.change_definition(&key, |definition| {
            definition.deregistered_index.get_or_insert(index);
            definition.shared = false;
        });
        self.state.evict_definitions();

        Outcome::Definition(id_of(&key))
    }

    pub fn share_definition(&mut self, share: &ShareDefinition) -> Outcome {
        let newest = self.state.revisions_to_share(share).next();
        let (newest_key, _) = newest.expect("it was looked up");
        let outcome = Outcome::Definition(id_of(newest_key));

        let changing: Vec<DefinitionKey> = self
            .state
            .revisions_to_share(share)
            .filter(|(_, definition)| definition.shared != share.shared)
            .map(|(key, _)| key.clone())
            .collect();
        for key in changing {
            self.state
                .change_definition(&key, |definition| definition.shared = share.shared);
        }

        outcome
    }
}
