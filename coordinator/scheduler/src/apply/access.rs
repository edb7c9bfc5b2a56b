//! Commands that manage and use tokens, roles, grants of secrets and revocations.

mod names;

use std::sync::Arc;

use proto::{
    ErrorReason,
    internal::{CreateToken, RevokeToken, SetRevocation, SetRole, SetSecret, UseToken},
    secrets::Source,
    v1::{RoleBinding, SecretGrant, UserRole},
};

use super::Transition;
use crate::{
    Code, Feature, Outcome, Rejection, State, limits,
    sharing::access::{Revocation, TOKEN, Token, token_id},
};

impl State {
    pub(crate) fn admit_create_token(&self, create: &CreateToken) -> Result<(), Rejection> {
        if create.secret_hash.len() != 32 {
            return Err(Rejection::invalid(
                "secret_hash",
                "the hash of the secret doesn't have 32 bytes",
            ));
        }
        for (field, text) in [
            ("description", &create.description),
            ("pool", &create.pool),
            ("queue", &create.queue),
        ] {
            check_text(field, text)?;
        }
        match (create.pool.is_empty(), create.role()) {
            (false, UserRole::Unspecified) if create.queue.is_empty() => {}
            (false, UserRole::Unspecified) if self.has(Feature::QueueWorkers) => {
                check_queue(self, &create.queue)?
            }
            (true, role) => check_role(self, role, &create.queue)?,
            (false, _) => {
                return Err(Rejection::invalid(
                    "role",
                    "a token has either a pool (for workers) or a role (for users)",
                )
                .hint("set only one of them"));
            }
        }
        if create.pool.is_empty() && !create.labels.is_empty() {
            return Err(Rejection::invalid("labels", "only workers have labels")
                .hint("pass `--role worker`"));
        }
        proto::labels::check_certified(&create.labels)
            .map_err(|problem| Rejection::invalid("labels", problem).hint("change `--label`"))?;
        if !(1..=limits::LONGEST_TOKEN_MS).contains(&create.lifetime_ms) {
            return Err(Rejection::invalid(
                "lifetime",
                "a token's lifetime must be between 1 ms and 365 days",
            ));
        }
        if self
            .access
            .tokens
            .contains_key(token_id(&create.secret_hash).as_str())
        {
            let message = "there is a token with this secret already";
            return Err(Rejection::new(
                Code::AlreadyExists,
                ErrorReason::TokenExists,
                "secret_hash",
                message,
            )
            .hint("generate another secret"));
        }
        self.admit_token_name(create)?;
        let living = self
            .access
            .tokens
            .values()
            .filter(|token| token.until_ms > self.time_ms)
            .count();
        if living >= limits::TOKENS {
            let message = format!("there are {living} tokens, which is the limit");
            return Err(
                Rejection::exhausted(ErrorReason::TooManyTokens, "", message)
                    .hint("revoke unused tokens; list them with `millgrid token ls`"),
            );
        }
        Ok(())
    }

    pub(crate) fn admit_revoke_token(&self, revoke: &RevokeToken) -> Result<(), Rejection> {
        if self.access.tokens.contains_key(revoke.id.as_str()) {
            return Ok(());
        }
        let message = format!(
            "there is no token `{}`",
            revoke.id.chars().take(40).collect::<String>()
        );
        Err(Rejection::new(Code::NotFound, ErrorReason::TokenNotFound, "id", message).hint(
            "list them with `millgrid token ls`; revoke an identity or an expired token with `millgrid cluster revoke \
             token:NAME_OR_ID`",
        ))
    }

    /// Refuses a secret that belongs to no usable token. The rejection doesn't say which check failed, because that
    /// would only help an attacker.
    pub(crate) fn admit_use_token(&self, asked: &UseToken) -> Result<(), Rejection> {
        let token = self
            .access
            .tokens
            .get(token_id(&asked.secret_hash).as_str());
        let good = token.is_some_and(|token| {
            token.secret_hash[..] == asked.secret_hash[..]
                && token.until_ms > self.time_ms
                && token.uses_left != Some(0)
                && !self.is_name_revoked(&token.name)
        });
        if good {
            return Ok(());
        }
        let message = "this token is invalid: it has expired, is used up, or was revoked";
        Err(Rejection::new(
            Code::PermissionDenied,
            ErrorReason::TokenInvalid,
            "token",
            message,
        )
        .hint("ask an admin for another: `millgrid token create`"))
    }

    pub(crate) fn admit_set_role(&self, set: &SetRole) -> Result<(), Rejection> {
        let RoleBinding { subject, queue, .. } =
            set.binding.as_ref().ok_or_else(|| no_name("subject"))?;
        let role = set
            .binding
            .as_ref()
            .map(RoleBinding::role)
            .unwrap_or_default();
        check_text("subject", subject)?;
        if subject.is_empty() || subject == "group:" {
            return Err(no_name("subject"));
        }
        if set.revoked {
            let bound = (subject.as_str().into(), queue.as_str().into(), role as i32);
            if self.access.roles.contains(&bound) {
                return Ok(());
            }
            let message = format!("`{subject}` has no such role{}", in_queue(queue));
            return Err(
                Rejection::new(Code::NotFound, ErrorReason::RoleNotFound, "role", message)
                    .hint("list the granted roles with `millgrid role ls`"),
            );
        }
        check_role(self, role, queue)?;
        if self.access.roles.len() >= limits::ROLES {
            let message = format!(
                "there are {} roles, which is the limit",
                self.access.roles.len()
            );
            return Err(Rejection::exhausted(ErrorReason::TooManyRoles, "", message)
                .hint("grant roles to groups instead of users"));
        }
        Ok(())
    }

    pub(crate) fn admit_secret(&self, set: &SetSecret) -> Result<(), Rejection> {
        let SecretGrant {
            source,
            owner,
            queue,
        } = set.grant.as_ref().ok_or_else(|| no_name("source"))?;
        check_text("owner", owner)?;
        check_text("queue", queue)?;
        if Source::parse(source).is_none() {
            return Err(Rejection::invalid("source", "invalid secret source")
                .hint("write `ssm:/PATH` or `file:NAME`"));
        }
        if owner.is_empty() && queue.is_empty() {
            return Err(
                Rejection::invalid("owner", "the grant has neither an owner nor a queue")
                    .hint("name an owner, a queue or both"),
            );
        }
        let secrets = &self.access.secrets;
        let is_granted = secrets.contains(&(
            source.as_str().into(),
            owner.as_str().into(),
            queue.as_str().into(),
        ));
        if set.revoked && !is_granted {
            let message = format!("`{source}` has no grant for this owner and queue");
            return Err(Rejection::new(
                Code::NotFound,
                ErrorReason::SecretNotFound,
                "source",
                message,
            )
            .hint("list the grants with `millgrid secret ls`"));
        }
        if !set.revoked && !is_granted && secrets.len() >= limits::SECRETS {
            let message = format!("{} secrets are granted, which is the limit", secrets.len());
            return Err(
                Rejection::exhausted(ErrorReason::TooManySecrets, "", message)
                    .hint("grant them to queues"),
            );
        }
        Ok(())
    }

    pub(crate) fn admit_revocation(&self, set: &SetRevocation) -> Result<(), Rejection> {
        check_text("subject", &set.subject)?;
        if set.subject.is_empty() {
            return Err(no_name("subject"));
        }
        if set.lifted && !self.access.revocations.contains_key(set.subject.as_str()) {
            let message = format!("`{}` isn't revoked", set.subject);
            return Err(Rejection::new(
                Code::NotFound,
                ErrorReason::RevocationNotFound,
                "subject",
                message,
            )
            .hint("list the revocations with `millgrid cluster revoke`"));
        }
        if !set.lifted && self.access.revocations.len() >= limits::REVOCATIONS {
            let message = format!(
                "there are {} revocations, which is the limit",
                self.access.revocations.len()
            );
            return Err(
                Rejection::exhausted(ErrorReason::TooManyRevocations, "", message)
                    .hint("lift those of certificates that have expired"),
            );
        }
        Ok(())
    }
}

fn no_name(field: &'static str) -> Rejection {
    Rejection::invalid(field, "the name is missing")
        .hint("pass a name as `millgrid whoami` prints it, or `group:NAME`")
}

fn in_queue(queue: &str) -> String {
    if queue.is_empty() {
        String::new()
    } else {
        format!(" in queue `{queue}`")
    }
}

fn check_text(field: &'static str, text: &str) -> Result<(), Rejection> {
    if text.len() <= limits::NAME_BYTES && !text.chars().any(char::is_control) {
        return Ok(());
    }
    Err(Rejection::invalid(
        field,
        format!(
            "it has more than {} bytes, or control characters",
            limits::NAME_BYTES
        ),
    ))
}

fn check_role(state: &State, role: UserRole, queue: &str) -> Result<(), Rejection> {
    if role == UserRole::Unspecified {
        return Err(Rejection::invalid("role", "the role is missing")
            .hint("use `viewer`, `submitter`, `operator` or `admin`"));
    }
    check_queue(state, queue)?;
    if role == UserRole::Admin && !queue.is_empty() {
        return Err(
            Rejection::invalid("queue", "the admin role can't be limited to a queue")
                .hint("omit the queue, or grant `operator` for it"),
        );
    }
    Ok(())
}

/// Refuses a queue that is named and doesn't exist.
fn check_queue(state: &State, queue: &str) -> Result<(), Rejection> {
    if !queue.is_empty() && !state.queues.contains_key(queue) {
        return Err(Rejection::new(
            Code::NotFound,
            ErrorReason::QueueNotFound,
            "queue",
            format!("there is no queue `{queue}`"),
        )
        .hint("list them with `millgrid queue ls`"));
    }
    Ok(())
}

impl Transition<'_> {
    pub fn create_token(&mut self, create: &CreateToken) -> Outcome {
        let State {
            access,
            time_ms,
            wall_ms,
            ..
        } = &mut *self.state;
        let id = token_id(&create.secret_hash);
        let gone: Vec<Arc<str>> = access
            .tokens
            .iter()
            .filter(|(_, token)| token.until_ms <= *time_ms)
            .map(|(id, _)| id.clone())
            .collect();
        for id in gone {
            access.tokens.remove(&id);
        }
        let token = Token {
            secret_hash: create.secret_hash[..]
                .try_into()
                .expect("its length was looked at"),
            name: create.name.clone(),
            description: create.description.clone(),
            pool: create.pool.clone(),
            role: create.role(),
            queue: create.queue.clone(),
            labels: create.labels.clone(),
            uses_left: (create.uses > 0).then_some(create.uses),
            until_ms: *time_ms + create.lifetime_ms,
            created_ms: *wall_ms,
            expire_ms: *wall_ms + create.lifetime_ms as i64,
            creator: create
                .request
                .as_ref()
                .map(|request| request.owner.clone())
                .unwrap_or_default(),
        };
        access.tokens.insert(id.as_str().into(), Arc::new(token));
        Outcome::Token(id)
    }

    /// Deletes a token, and revokes the certificates issued for it for as long as any of them can be valid, or
    /// any of its jobs is in the state.
    pub fn revoke_token(&mut self, revoke: &RevokeToken) -> Outcome {
        let token = self.state.access.tokens.remove(revoke.id.as_str());
        let name = token.map(|token| token.name.clone()).unwrap_or_default();
        let until_ms = self.state.time_ms + limits::LONGEST_CERTIFICATE_MS;
        self.revoke(&format!("{TOKEN}{}", revoke.id), until_ms, name);
        self.pause_revoked_schedules();
        Outcome::Token(revoke.id.clone())
    }

    pub fn use_token(&mut self, asked: &UseToken) -> Outcome {
        let id = token_id(&asked.secret_hash);
        let token = self
            .state
            .access
            .tokens
            .get_mut(id.as_str())
            .expect("it was looked up");
        if token.uses_left.is_some() {
            let token = Arc::make_mut(token);
            token.uses_left = token.uses_left.map(|left| left - 1);
        }
        Outcome::Token(id)
    }

    pub fn set_role(&mut self, set: &SetRole) -> Outcome {
        let binding = set.binding.clone().unwrap_or_default();
        let bound = (
            binding.subject.as_str().into(),
            binding.queue.as_str().into(),
            binding.role,
        );
        if set.revoked {
            self.state.access.roles.remove(&bound);
        } else {
            self.state.access.roles.insert(bound);
        }
        Outcome::Role(binding)
    }

    pub fn set_secret(&mut self, set: &SetSecret) -> Outcome {
        let grant = set.grant.clone().unwrap_or_default();
        let granted = (
            grant.source.as_str().into(),
            grant.owner.as_str().into(),
            grant.queue.as_str().into(),
        );
        if set.revoked {
            self.state.access.secrets.remove(&granted);
        } else {
            self.state.access.secrets.insert(granted);
        }
        Outcome::Secret(grant)
    }

    pub fn set_revocation(&mut self, set: &SetRevocation) -> Outcome {
        if set.lifted {
            let revocations = &mut self.state.access.revocations;
            // A token that was revoked by itself stays revoked when its identity is admitted again.
            if let Some(known) = revocations
                .remove(set.subject.as_str())
                .filter(|known| known.token_until_ms > 0)
            {
                let of_token = Revocation {
                    until_ms: known.token_until_ms,
                    token_until_ms: 0,
                    ..known
                };
                revocations.insert(set.subject.as_str().into(), of_token);
            }
        } else {
            self.revoke(&set.subject, 0, String::new());
            self.pause_revoked_schedules();
        }
        Outcome::Revocation(set.subject.clone())
    }

    /// Revokes a token until `until_ms`, or any subject for good if that is 0.
    fn revoke(&mut self, subject: &str, until_ms: u64, token_name: String) {
        let lasts = self.state.has(Feature::LastingRevocations);
        let has_names = self.state.has(Feature::NamedTokens);
        let State {
            access,
            indexes,
            time_ms,
            wall_ms,
            ..
        } = &mut *self.state;
        let mut revocation = Revocation {
            created_ms: *wall_ms,
            until_ms,
            token_name,
            token_until_ms: 0,
        };
        if let Some(known) = access.revocations.get_mut(subject).filter(|_| lasts) {
            if known.until_ms == 0 {
                if has_names && until_ms > 0 {
                    (known.token_until_ms, known.token_name) = (until_ms, revocation.token_name);
                }
                return;
            }
            if has_names && until_ms == 0 {
                (revocation.token_until_ms, revocation.token_name) =
                    (known.until_ms, known.token_name.clone());
            }
        }
        // A job carries its token's role, which its tasks would get back.
        let has_jobs = |owner: &str| indexes.owners.of(owner).jobs > 0;
        let is_needed = |subject: &str, name: &str| {
            lasts
                && (has_jobs(subject) || (!name.is_empty() && has_jobs(&format!("{TOKEN}{name}"))))
        };
        let over = |known: &Revocation| known.until_ms > 0 && known.until_ms <= *time_ms;
        let over: Vec<Arc<str>> = access
            .revocations
            .iter()
            .filter(|(subject, known)| over(known) && !is_needed(subject, &known.token_name))
            .map(|(subject, _)| subject.clone())
            .collect();
        for subject in over {
            access.revocations.remove(&subject);
        }
        access.revocations.insert(subject.into(), revocation);
    }
}

#[cfg(test)]
mod tests {
    use proto::{
        internal::{
            Command, Entry, JobSubmission, RaiseRules, Request, SubmitJobs,
            command::Command as Kind,
        },
        v1::{IndexRange, Resources},
    };

    use super::*;

    fn apply(state: &mut State, time_ms: u64, command: Kind) {
        let entry = Entry {
            time_ms,
            commands: vec![Command {
                command: Some(command),
            }],
            ..Entry::default()
        };
        let outcomes = state.apply(state.applied_index() + 1, &entry).outcomes;
        assert!(outcomes[0].is_ok(), "{outcomes:?}");
    }

    #[test]
    fn a_token_stays_revoked_while_it_has_jobs_or_was_revoked_for_good() {
        let mut state = State::new();
        for version in 2..=Feature::LastingRevocations.since() {
            apply(
                &mut state,
                1,
                Kind::RaiseRules(RaiseRules {
                    version,
                    keeps_job_syntax: false,
                }),
            );
        }
        let hashes = [[1_u8; 32], [2; 32], [3; 32]];
        let names = hashes.map(|hash| format!("{TOKEN}{}", token_id(&hash)));
        let revoke = |name: &str| {
            Kind::SetRevocation(SetRevocation {
                subject: name.to_owned(),
                ..SetRevocation::default()
            })
        };
        let resources = Some(Resources {
            cpu_milli: 1,
            ..Resources::default()
        });
        let ranges = vec![IndexRange {
            first: 0,
            last: 1,
            step: 1,
        }];
        let jobs = vec![JobSubmission {
            resources,
            ranges,
            is_array: true,
            ..JobSubmission::default()
        }];
        let request = Some(Request {
            owner: names[0].clone(),
            ..Request::default()
        });
        apply(
            &mut state,
            1,
            Kind::SubmitJobs(SubmitJobs {
                request,
                jobs,
                ..SubmitJobs::default()
            }),
        );
        apply(&mut state, 1, revoke(&names[1]));
        for hash in hashes {
            let secret_hash = hash.to_vec().into();
            let role = UserRole::Submitter.into();
            let create = CreateToken {
                secret_hash,
                role,
                lifetime_ms: 1_000,
                ..CreateToken::default()
            };
            apply(&mut state, 1, Kind::CreateToken(create));
            apply(
                &mut state,
                1,
                Kind::RevokeToken(RevokeToken {
                    request: None,
                    id: token_id(&hash),
                }),
            );
        }
        apply(
            &mut state,
            2 * limits::LONGEST_CERTIFICATE_MS,
            revoke("eve"),
        );
        assert_eq!(
            names.map(|name| state.revocations().has(&name)),
            [true, true, false]
        );
    }

    #[test]
    fn a_named_token_stays_revoked_while_its_identity_has_jobs() {
        let mut state = State::new();
        for version in 2..=Feature::NamedTokens.since() {
            apply(
                &mut state,
                1,
                Kind::RaiseRules(RaiseRules {
                    version,
                    ..RaiseRules::default()
                }),
            );
        }
        let resources = Some(Resources {
            cpu_milli: 1,
            ..Resources::default()
        });
        let ranges = vec![IndexRange {
            first: 0,
            last: 1,
            step: 1,
        }];
        let jobs = vec![JobSubmission {
            resources,
            ranges,
            is_array: true,
            ..JobSubmission::default()
        }];
        let request = Some(Request {
            owner: "token:bob".to_owned(),
            ..Request::default()
        });
        apply(
            &mut state,
            1,
            Kind::SubmitJobs(SubmitJobs {
                request,
                jobs,
                ..SubmitJobs::default()
            }),
        );
        let sources = [("bob", [1_u8; 32]), ("eve", [2; 32])].map(|(name, hash)| {
            let secret_hash = hash.to_vec().into();
            let role = UserRole::Submitter.into();
            let name = name.to_owned();
            let create = CreateToken {
                secret_hash,
                role,
                name,
                lifetime_ms: 1_000,
                ..CreateToken::default()
            };
            apply(&mut state, 1, Kind::CreateToken(create));
            apply(
                &mut state,
                1,
                Kind::RevokeToken(RevokeToken {
                    request: None,
                    id: token_id(&hash),
                }),
            );
            format!("{TOKEN}{}", token_id(&hash))
        });
        let later = SetRevocation {
            subject: "mallory".to_owned(),
            ..SetRevocation::default()
        };
        apply(
            &mut state,
            2 * limits::LONGEST_CERTIFICATE_MS,
            Kind::SetRevocation(later),
        );
        assert_eq!(
            sources.map(|source| state.revocations().has(&source)),
            [true, false]
        );
    }
}
