//! Pools that are declared outside the grid, for example by Terraform.
//!
//! A pool remembers its last declaration, and a new one changes only the settings in which the two differ. An operator's
//! `pool set` therefore lasts until the declaration of that same setting changes.

use std::sync::Arc;

use proto::internal::{DeclarePool, PoolDeclaration, SetPool};

use super::{Transition, submit::admit_labels};
use crate::{
    Outcome, Rejection, State,
    resources::{
        pools::{BACKLOG_MS, Pool, TYPE_LABEL},
        shape::Shape,
    },
};

impl State {
    pub(crate) fn admit_declaration(&self, declare: &DeclarePool) -> Result<(), Rejection> {
        if let Some(declaration) = &declare.declaration {
            admit_labels(&declaration.labels)?;
            super::pools::admit_machine(declaration.machine.as_ref())?;
        }
        self.declared_changes(declare)
            .map_or(Ok(()), |set| self.admit_pool(&set))
    }

    /// Whether this command would change the state.
    pub fn is_declaration_new(&self, declare: &DeclarePool) -> bool {
        let pool = self.pools.get(&*declare.name);
        match &declare.declaration {
            Some(new) => pool.and_then(|pool| pool.declaration.as_deref()) != Some(new),
            None => self.declared_changes(declare).is_some(),
        }
    }

    /// The settings that a declaration, or its withdrawal, changes now.
    fn declared_changes(&self, DeclarePool { name, declaration }: &DeclarePool) -> Option<SetPool> {
        let pool = self.pools.get(&**name);
        let mut set = match (
            pool,
            pool.and_then(|pool| pool.declaration.as_deref()),
            declaration,
        ) {
            (None, _, Some(new)) => {
                let settings = difference(&Pool::new(), &PoolDeclaration::default(), new);
                SetPool {
                    create: true,
                    max: Some(new.max),
                    ..settings
                }
            }
            // A pool that was made by hand keeps all its settings.
            (Some(_), None, Some(_)) => SetPool::default(),
            (Some(pool), Some(old), Some(new)) => difference(pool, old, new),
            (Some(pool), Some(old), None) => withdrawal(pool, old)?,
            (None, _, None) | (Some(_), None, None) => return None,
        };
        // A size that another pool has declared already is no change, and must not undo an operator's.
        if let Some(limit) = &mut set.shared_limit
            && self.pools_under(&limit.name).any(|other| {
                other
                    .declaration
                    .as_ref()
                    .and_then(|old| old.shared_limit.as_ref())
                    == Some(limit)
            })
            && pool.is_none_or(|pool| pool.limit_name() != Some(&limit.name))
        {
            limit.max_cpus = None;
        }
        Some(SetPool {
            name: name.clone(),
            ..set
        })
    }
}

/// The settings in which two declarations differ.
fn difference(pool: &Pool, old: &PoolDeclaration, new: &PoolDeclaration) -> SetPool {
    let mut min = changed(old.min, new.min);
    let mut max = changed(old.max, new.max);
    if min.unwrap_or(pool.min) > max.unwrap_or(pool.max) {
        // The new bound contradicts one that was set by hand.
        (min, max) = (Some(new.min), Some(new.max));
    }
    let groups = match old.groups == new.groups {
        true => Vec::new(),
        false => new
            .groups
            .iter()
            .cloned()
            .chain(other_groups(pool, old).filter(|name| !new.groups.contains(name)))
            .collect(),
    };
    let dropped = old
        .prices
        .iter()
        .filter(|price| !new.prices.contains(price));
    let idle_ms = changed(old.idle_ms, new.idle_ms);
    SetPool {
        min,
        max,
        groups,
        idle_ms: idle_ms.flatten(),
        auto_idle: idle_ms == Some(None),
        boot_ms: changed(old.boot_ms, new.boot_ms).flatten(),
        backlog_ms: changed(old.backlog_ms, new.backlog_ms)
            .map(|backlog_ms| backlog_ms.unwrap_or(BACKLOG_MS)),
        metrics: changed(old.metrics, new.metrics),
        prices: new
            .prices
            .iter()
            .filter(|price| !old.prices.contains(price))
            .cloned()
            .collect(),
        // A price that is no longer declared stays, unless a fetched one can take its place.
        removed_prices: if new.auto_prices {
            dropped.map(|price| price.instance_type.clone()).collect()
        } else {
            Vec::new()
        },
        auto_prices: changed(old.auto_prices, new.auto_prices),
        shared_limit: changed(&old.shared_limit, &new.shared_limit)
            .map(|limit| limit.clone().unwrap_or_default()),
        ..SetPool::default()
    }
}

/// The next step in removing what was declared; `None` while the pool waits for its last machines.
fn withdrawal(pool: &Pool, old: &PoolDeclaration) -> Option<SetPool> {
    if other_groups(pool, old).next().is_some() {
        Some(SetPool {
            groups: other_groups(pool, old).collect(),
            ..SetPool::default()
        })
    } else if pool.machines.is_empty() {
        Some(SetPool {
            removed: true,
            ..SetPool::default()
        })
    } else {
        (pool.max > 0).then(|| SetPool {
            min: Some(0),
            max: Some(0),
            ..SetPool::default()
        })
    }
}

/// The groups that an operator has added to the declared ones.
fn other_groups(pool: &Pool, declared: &PoolDeclaration) -> impl Iterator<Item = String> {
    let names = pool.groups.iter().map(|group| group.name.to_string());
    names.filter(|name| !name.is_empty() && !declared.groups.contains(name))
}

fn changed<T: PartialEq>(old: T, new: T) -> Option<T> {
    (old != new).then_some(new)
}

impl Transition<'_> {
    pub fn declare_pool(&mut self, declare: &DeclarePool) -> Outcome {
        let Some(set) = self.state.declared_changes(declare) else {
            return Outcome::Nothing;
        };
        let outcome = self.set_pool(&set);
        let Some(pool) = self.state.pools.get_mut(&*declare.name) else {
            return outcome;
        };
        pool.accepts_create |= set.create;
        let old = pool.declaration.take();
        pool.declaration = match &declare.declaration {
            Some(new) => {
                expect_workers(pool, old.as_deref(), new);
                Some(Arc::new(new.clone()))
            }
            // The pool goes on with its other groups.
            None if !set.groups.is_empty() => None,
            // With these bounds, a declaration that returns differs from the last one and reopens the pool.
            None => old.map(|old| {
                Arc::new(PoolDeclaration {
                    min: 0,
                    max: 0,
                    ..(*old).clone()
                })
            }),
        };
        pool.accepts_create &= pool.declaration.is_some();
        outcome
    }
}

/// Tells the declared groups what their next workers will be like. What a group has learned from a real worker is more
/// exact, and stays unless the declared machine has changed.
fn expect_workers(pool: &mut Pool, old: Option<&PoolDeclaration>, new: &PoolDeclaration) {
    let is_changed = old.is_some_and(|old| old.machine != new.machine || old.labels != new.labels);
    for group in pool
        .groups
        .iter_mut()
        .filter(|group| new.groups.iter().any(|name| **name == *group.name))
    {
        if is_changed || group.machine.is_none() {
            group.machine = new.machine.as_ref().map(Shape::from);
        }
        if is_changed || group.labels.is_empty() {
            group.labels = Arc::new(new.labels.clone());
            group.instance_type = new
                .labels
                .get(TYPE_LABEL)
                .map(|name| name.as_str().into())
                .unwrap_or_default();
        }
    }
}
