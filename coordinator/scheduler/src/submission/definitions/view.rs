//! Job definitions, as one caller sees them. A name means either the caller's own definition or the shared one, never a mix.

use std::{cmp::Reverse, sync::Arc};

use proto::{
    internal::DefinitionId,
    v1::{self, ListDefinitionsRequest, ListDefinitionsResponse},
};

use super::{Definition, DefinitionKey, Definitions, Position, id_of, key_of};
use crate::{Rejection, State};

const PAGE_SIZE: usize = 100;
/// A page ends once its bodies have this size.
const PAGE_BYTES: usize = 1 << 20;

impl State {
    /// One revision of a job definition.
    pub fn definition(&self, id: &DefinitionId) -> Option<v1::Definition> {
        self.definitions
            .stored
            .get_key_value(&key_of(&id.owner, &id.name, id.revision))
            .map(view)
    }

    /// A page of the definitions that `caller` sees, by name and with the newest revision first.
    pub fn definitions(
        &self,
        caller: &str,
        asked: &ListDefinitionsRequest,
    ) -> Result<ListDefinitionsResponse, Rejection> {
        let table = &self.definitions;
        let start = start_of(asked)?;
        let after = |name: &Arc<str>| table.next_name(caller, &(name.clone(), Reverse(0)));
        let matching = std::iter::successors(table.next_name(caller, &start), after)
            .take_while(|name| asked.name.is_empty() || **name == *asked.name)
            .flat_map(|name| table.visible(caller, start.clone().max((name, Reverse(u32::MAX)))))
            .take_while(|((_, (_, Reverse(revision))), _)| [0, *revision].contains(&asked.revision))
            .filter(|(_, definition)| {
                asked
                    .active
                    .is_none_or(|active| active == definition.is_active())
            });
        let size = if asked.page_size == 0 {
            PAGE_SIZE
        } else {
            PAGE_SIZE.min(asked.page_size as usize)
        };
        let mut page = ListDefinitionsResponse::default();
        let mut bytes = 0;
        for definition in matching.map(view) {
            if page.definitions.len() == size || bytes >= PAGE_BYTES {
                page.next_page_token = format!("{}:{}", definition.name, definition.revision);
                break;
            }
            bytes += definition.body.len();
            page.definitions.push(definition);
        }
        Ok(page)
    }
}

impl Definitions {
    /// The first name from a position on that is the caller's own or shared.
    fn next_name(&self, caller: &str, from: &Position) -> Option<Arc<str>> {
        let key: DefinitionKey = (caller.into(), from.clone());
        let own = self
            .stored
            .get_next(&key)
            .filter(|((owner, _), _)| **owner == *caller)
            .map(|((_, (name, _)), _)| name);
        own.into_iter()
            .chain(self.shared.get_next(from).map(|((name, _), _)| name))
            .min()
            .cloned()
    }

    /// One name's revisions from a position on. The caller's own hide the shared ones while one of them is active.
    fn visible(
        &self,
        caller: &str,
        from: Position,
    ) -> impl Iterator<Item = (&DefinitionKey, &Definition)> {
        let (name, Reverse(newest)) = from;
        let has_own = || {
            self.revisions(caller, &name)
                .any(|(_, definition)| definition.is_active())
        };
        let other = self.shared_by(&name).filter(|_| !has_own());
        let key = |revision| key_of(other.unwrap_or(caller), &name, revision);
        self.stored
            .range(key(newest)..=key(0))
            .filter(move |(_, definition)| other.is_none() || definition.shared)
    }
}

fn start_of(asked: &ListDefinitionsRequest) -> Result<Position, Rejection> {
    if asked.name.is_empty() && asked.revision > 0 {
        return Err(Rejection::invalid(
            "revision",
            "a revision needs the name of its definition",
        ));
    }
    let first = (
        asked.name.as_str().into(),
        Reverse(if asked.revision == 0 {
            u32::MAX
        } else {
            asked.revision
        }),
    );
    if asked.page_token.is_empty() {
        return Ok(first);
    }
    let parse =
        |(name, revision): (&str, &str)| Some((name.into(), Reverse(revision.parse().ok()?)));
    let next: Option<Position> = asked.page_token.split_once(':').and_then(parse);
    next.map(|next| next.max(first)).ok_or_else(|| {
        Rejection::invalid("page_token", "the page token is invalid")
            .hint("pass the token of the previous page")
    })
}

fn view((key, definition): (&DefinitionKey, &Definition)) -> v1::Definition {
    let DefinitionId {
        owner,
        name,
        revision,
    } = id_of(key);
    let body = definition.body.clone();
    let active = definition.is_active();
    let shared = definition.shared;
    v1::Definition {
        owner,
        name,
        revision,
        body,
        active,
        shared,
    }
}
