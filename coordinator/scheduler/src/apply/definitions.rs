//! Registering, deregistering and sharing job definitions. Only an operator changes what a shared name means.

use bytes::Bytes;
use proto::{
    ErrorReason,
    internal::{DeregisterDefinition, RegisterDefinition, ShareDefinition},
};

use super::Transition;
use crate::{
    Code, Outcome, Rejection, State, limits,
    submission::definitions::{Definition, DefinitionKey, holdings_of, id_of, key_of},
};

impl State {
    pub(crate) fn admit_register(&self, register: &RegisterDefinition) -> Result<(), Rejection> {
        let owner = owner_of(register);
        let name = &register.name;
        let most = limits::DEFINITION_NAME_BYTES;
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
        if !(1..=most).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(Rejection::invalid(
                "name",
                format!("invalid job definition name `{name:.40}`"),
            )
            .hint(format!("use 1 to {most} letters, digits, `_` and `-`")));
        }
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
        // The AWS Batch API has signed 32-bit revisions.
        let revision = self.definitions.highest(owner, name) + 1;
        Rejection::at_most(
            "name",
            revision,
            i32::MAX.unsigned_abs(),
            "this name would have {} revisions",
        )?;
        self.admit_share(owner, holdings_of(&register.body))
    }

    pub(crate) fn admit_deregister(&self, asked: &DeregisterDefinition) -> Result<(), Rejection> {
        let DeregisterDefinition {
            owner,
            name,
            revision,
            by_operator,
            ..
        } = asked;
        let found = self.definitions.stored.get(&key_of(owner, name, *revision));
        if found
            .ok_or_else(|| not_found(owner, "job definition", name, *revision))?
            .shared
            && !by_operator
        {
            let message = format!(
                "job definition `{name}:{revision}` is shared, so other owners may depend on it"
            );
            return Err(Rejection::new(
                Code::PermissionDenied,
                ErrorReason::DefinitionShared,
                "name",
                message,
            )
            .hint("ask an operator to deregister it or to make it private"));
        }
        Ok(())
    }

    pub(crate) fn admit_sharing(&self, share: &ShareDefinition) -> Result<(), Rejection> {
        let ShareDefinition {
            owner,
            name,
            revision,
            shared,
            ..
        } = share;
        if self.revisions_to_share(share).next().is_none() {
            return Err(not_found(owner, "active job definition", name, *revision));
        }
        match self.definitions.shared_by(name) {
            Some(other) if *shared && other != owner => {
                let message = format!("the job definition `{name}` of `{other}` is already shared");
                Err(Rejection::conflict(ErrorReason::DefinitionShared, message)
                    .hint("make that one private first"))
            }
            _ => Ok(()),
        }
    }

    /// The active revisions that a command selects, newest first.
    fn revisions_to_share<'s>(
        &'s self,
        share: &'s ShareDefinition,
    ) -> impl Iterator<Item = (&'s DefinitionKey, &'s Definition)> {
        let key = |revision| key_of(&share.owner, &share.name, revision);
        let newest = if share.revision == 0 {
            u32::MAX
        } else {
            share.revision
        };
        let selected = self
            .definitions
            .stored
            .range(key(newest)..=key(share.revision));
        selected
            .filter(|(_, definition)| definition.is_active())
            .take(if share.shared { 1 } else { usize::MAX })
    }
}

fn owner_of(register: &RegisterDefinition) -> &str {
    register
        .request
        .as_ref()
        .map_or("", |request| &request.owner)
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
        let owner = owner_of(register);
        let name = &register.name;
        let highest = self.state.definitions.highest(owner, name) + 1;
        // A slice would keep the whole entry in memory.
        let body = Bytes::copy_from_slice(&register.body);
        let key = key_of(owner, name, highest);
        self.state.insert_definition(
            key.clone(),
            Definition {
                body,
                shared: false,
                deregistered_index: None,
                highest,
            },
        );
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
        let newest = id_of(
            self.state
                .revisions_to_share(share)
                .next()
                .expect("it was looked up")
                .0,
        );
        let changing = self
            .state
            .revisions_to_share(share)
            .filter(|(_, one)| one.shared != share.shared);
        for key in changing.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.state
                .change_definition(&key, |definition| definition.shared = share.shared);
        }
        Outcome::Definition(newest)
    }
}
