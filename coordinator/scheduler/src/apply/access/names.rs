//! Names of tokens. The holders of all tokens with one name share the identity `token:NAME`.
//!
//! Names and ids share that prefix, so a name in the form of an id is accepted only to adopt the identity of that id.

use std::sync::Arc;

use proto::{ErrorReason, internal::CreateToken};

use crate::{
    Code, Rejection, State, limits,
    sharing::access::{TOKEN, token_id},
};

impl State {
    pub(super) fn admit_token_name(&self, create: &CreateToken) -> Result<(), Rejection> {
        let name = create.name.as_str();
        let id = token_id(&create.secret_hash);
        if self.access.tokens.values().any(|token| token.name == id) {
            let message = format!("the id `{id}` is already the name of an identity");
            return Err(Rejection::new(
                Code::AlreadyExists,
                ErrorReason::TokenExists,
                "secret_hash",
                message,
            )
            .hint("generate another secret"));
        }
        if name.is_empty() {
            return Ok(());
        }
        if !create.pool.is_empty() {
            return Err(
                Rejection::invalid("name", "a worker token can't have a name")
                    .hint("use `--description`; each worker is named after its host and its key"),
            );
        }
        let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
        let is_valid = name.len() <= limits::TOKEN_NAME_BYTES
            && is_plain(name.as_bytes()[0])
            && name
                .bytes()
                .all(|byte| is_plain(byte) || b"._-@".contains(&byte));
        if !is_valid {
            let most = limits::TOKEN_NAME_BYTES;
            return Err(Rejection::invalid("name", "invalid token name").hint(format!(
                "use up to {most} of a-z, 0-9, `.`, `_`, `-` and `@`, starting with a letter or digit"
            )));
        }
        if self.is_name_revoked(name) {
            return Err(Rejection::conflict(
                ErrorReason::IdentityRevoked,
                format!("`{TOKEN}{name}` is revoked"),
            )
            .hint(format!(
                "revoke its leaked tokens, then run `millgrid cluster revoke {TOKEN}{name} --lift`"
            )));
        }
        if name.len() == id.len() && name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return self.admit_adoption(name);
        }
        Ok(())
    }

    /// Whether the identity of the tokens with this name is revoked; false for the empty name.
    pub(super) fn is_name_revoked(&self, name: &str) -> bool {
        let revocation = self
            .access
            .revocations
            .get(format!("{TOKEN}{name}").as_str());
        !name.is_empty() && revocation.is_some_and(|known| known.until_ms == 0)
    }

    /// Refuses an id that is not known as a user's identity, which is most likely a typo.
    fn admit_adoption(&self, id: &str) -> Result<(), Rejection> {
        let identity: Arc<str> = format!("{TOKEN}{id}").into();
        let token = self.access.tokens.get(id);
        let revocation = self.access.revocations.get(&identity);
        if token.is_some_and(|token| !token.pool.is_empty()) {
            return Err(Rejection::invalid(
                "name",
                format!("`{id}` is a worker token, which has no identity to adopt"),
            )
            .hint("`millgrid token ls` lists the tokens"));
        }
        let name = token
            .map(|token| &token.name)
            .or(revocation.map(|known| &known.token_name));
        if let Some(name) = name.filter(|name| !name.is_empty()) {
            return Err(Rejection::invalid(
                "name",
                format!("token `{id}` belongs to the identity `{TOKEN}{name}`"),
            )
            .hint(format!("pass `--name {name}`")));
        }
        let is_known = name.is_some()
            || self.indexes.newest.contains_key(&identity)
            || self.roles_of(&identity, &[]).next().is_some()
            || self.access.tokens.values().any(|token| token.name == id);
        if is_known {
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
