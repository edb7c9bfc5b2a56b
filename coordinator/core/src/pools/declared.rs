//! Brings the pools in line with their declarations, which the server reads from outside the grid.

use std::collections::BTreeMap;

use proto::internal::{DeclarePool, command::Command};

use super::declarations::PoolDeclarations;
use crate::{core::context::Context, messages::Effect, raft::proposals::Waiter};

/// The leader's work on the declarations.
#[derive(Debug, Default)]
pub(super) struct Declared {
    /// The newest reading, until it is proposed.
    pending: Option<PoolDeclarations>,
    /// The rules version that a part of that reading has found too old.
    outdated_rules: Option<u32>,
    /// The refusals of the last reading, by pool, so that each is reported once.
    refusals: BTreeMap<String, String>,
}

impl Declared {
    /// Keeps a reading for the next tick.
    pub fn note(&mut self, reading: PoolDeclarations) {
        (self.pending, self.outdated_rules) = (Some(reading), None);
    }

    /// Proposes what has changed. A step that has to wait for another one follows with the next reading.
    pub fn tick(&mut self, context: &mut Context, term: u64) {
        let rules = Some(context.state().rules_version());
        let reading = self.pending.take_if(|_| self.outdated_rules != rules);
        let Some(reading) = reading.filter(|reading| reading.term == term) else {
            return;
        };
        let missing = context
            .state()
            .pool_names()
            .into_iter()
            .filter(|name| !reading.pools.contains_key(name));
        let mut all: Vec<DeclarePool> = missing
            .map(|name| DeclarePool {
                name,
                declaration: None,
            })
            .collect();
        let valid = reading
            .pools
            .clone()
            .into_iter()
            .filter(|(_, declaration)| declaration.is_some());
        all.extend(valid.map(|(name, declaration)| DeclarePool { name, declaration }));
        all.retain(|declare| context.state().is_declaration_new(declare));
        let reported = std::mem::take(&mut self.refusals);
        for declare in all {
            let pool = declare.name.clone();
            let command = Command::DeclarePool(declare);
            if context.state().admit_kind(&command).is_err() {
                // The rules of a new or upgraded grid are raised a moment later.
                self.outdated_rules = rules;
                continue;
            }
            let Err(rejection) = context.state().admit(&command) else {
                context.propose_urgent(command, Waiter::Nobody);
                continue;
            };
            let reason = rejection.message;
            if reported.get(&pool) != Some(&reason) {
                context.emit(Effect::DeclarationRefused {
                    pool: pool.clone(),
                    reason: reason.clone(),
                });
            }
            self.refusals.insert(pool, reason);
        }
        self.pending = (self.outdated_rules == rules).then_some(reading);
    }
}
