//! Names of tokens. The holders of all tokens with one name share the identity `token:NAME`.
//!
//! Names and ids share that prefix, so a name in the form of an id is accepted only to adopt the identity of that id.

use std::sync::Arc;

use proto::{ErrorReason, internal::CreateToken};

use super::{is_permanent, secret_in_use};
use crate::{
    Code, Rejection, State, limits,
    sharing::access::{TOKEN, token_id},
};

impl State {
    pub(super) fn admit_token_name(&self, create: &CreateToken) -> Result<(), Rejection> {
        let id = token_id(&create.secret_hash);
        if self.has_token_named(&id) {
            let message = format!("the id `{id}` is already the name of an identity");
            return Err(secret_in_use(message));
        }

        let name = create.name.as_str();
        if name.is_empty() {
            return Ok(());
        }

        if !create.pool.is_empty() {
            let hint = "use `--description`; each worker is named after its host and its key";
            return Err(Rejection::invalid("name", "a worker token can't have a name").hint(hint));
        }

        if !is_valid_name(name) {
            let most = limits::TOKEN_NAME_BYTES;
            let hint = format!(
                "use up to {most} of a-z, 0-9, `.`, `_`, `-` and `@`, starting with a letter or digit"
            );
            return Err(Rejection::invalid("name", "invalid token name").hint(hint));
        }

        if self.is_name_revoked(name) {
            let message = format!("`{TOKEN}{name}` is revoked");
            let hint = format!(
                "revoke its leaked tokens, then run `millgrid cluster revoke {TOKEN}{name} --lift`"
            );
            return Err(Rejection::conflict(ErrorReason::IdentityRevoked, message).hint(hint));
        }

        let looks_like_id =
            name.len() == id.len() && name.bytes().all(|byte| byte.is_ascii_hexdigit());
        if looks_like_id {
            self.admit_adoption(name)?;
        }

        Ok(())
    }

    fn has_token_named(&self, name: &str) -> bool {
        self.access.tokens.values().any(|token| token.name == name)
    }

    /// Whether the identity of the tokens with this name is revoked; false for the empty name.
    pub(super) fn is_name_revoked(&self, name: &str) -> bool {
        if name.is_empty() {
            return false;
        }

        let identity = format!("{TOKEN}{name}");
        let revocation = self.access.revocations.get(identity.as_str());
        revocation.is_some_and(is_permanent)
    }

    /// Refuses an id that is not known as a user's identity, which is most likely a typo.
    fn admit_adoption(&self, id: &str) -> Result<(), Rejection> {
        let token = self.access.tokens.get(id);
        if token.is_some_and(|token| !token.pool.is_empty()) {
            let message = format!("`{id}` is a worker token, which has no identity to adopt");
            let hint = "`millgrid token ls` lists the tokens";
            return Err(Rejection::invalid("name", message).hint(hint));
        }

        // A revoked token is deleted, but its revocation keeps its name.
        let identity: Arc<str> = format!("{TOKEN}{id}").into();
        let revocation = self.access.revocations.get(&identity);
        let token_name = match token {
            Some(token) => Some(&token.name),
            None => revocation.map(|revocation| &revocation.token_name),
        };
        if let Some(name) = token_name
            && !name.is_empty()
        {
            let message = format!("token `{id}` belongs to the identity `{TOKEN}{name}`");
            return Err(Rejection::invalid("name", message).hint(format!("pass `--name {name}`")));
        }

        let is_token = token.is_some() || revocation.is_some();
        let has_submitted = self.indexes.newest.contains_key(&identity);
        let has_role = self.roles_of(&identity, &[]).next().is_some();
        if is_token || has_submitted || has_role || self.has_token_named(id) {
            return Ok(());
        }

        let message =
            format!("`{id}` looks like a token's id, but `{identity}` has no token, job or role");
        let hint = format!(
            "check the id; to adopt it anyway, first run `millgrid role grant {identity} ROLE`"
        );
        Err(Rejection::new(Code::NotFound, ErrorReason::TokenNotFound, "name", message).hint(hint))
    }
}

fn is_valid_name(name: &str) -> bool {
    name.len() <= limits::TOKEN_NAME_BYTES
        && name.starts_with(|first: char| first.is_ascii_lowercase() || first.is_ascii_digit())
        && name
            .chars()
            .all(|one| matches!(one, 'a'..='z' | '0'..='9' | '.' | '_' | '-' | '@'))
}
