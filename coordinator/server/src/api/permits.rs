//! A fair pool of permits: no holder gets more than it leaves free, so that the next one finds a permit.

use std::{
    collections::HashMap,
    hash::Hash,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use coordinator_core::share;

/// A fixed number of permits, counted by holder. Clones share the permits.
#[derive(Debug)]
pub struct Permits<K>(Arc<Shared<K>>);

#[derive(Debug)]
struct Shared<K> {
    most: usize,
    taken: Mutex<PermitCounts<K>>,
}

#[derive(Debug)]
struct PermitCounts<K> {
    all: usize,
    by_name: HashMap<K, usize>,
}

/// A permit that is taken until this is dropped.
#[derive(Debug)]
pub struct Permit<K: Eq + Hash> {
    permits: Permits<K>,
    name: K,
}

impl<K> Clone for Permits<K> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<K> Permits<K> {
    fn lock(&self) -> MutexGuard<'_, PermitCounts<K>> {
        // Poisoning is harmless: no code panics while the counts are inconsistent.
        self.0.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<K: Eq + Hash + Clone> Permits<K> {
    /// Creates `most` free permits.
    pub fn new(most: usize) -> Self {
        Self(Arc::new(Shared {
            most,
            taken: Mutex::new(PermitCounts {
                all: 0,
                by_name: HashMap::new(),
            }),
        }))
    }

    /// Takes a permit, unless `name` has its share. A name that holds none may take the last free permit.
    pub fn take(&self, name: &K) -> Option<Permit<K>> {
        let mut taken = self.lock();
        let mine = taken.by_name.get(name).copied().unwrap_or_default();
        let others = taken.all - mine;
        if mine >= share(self.0.most, others).max(1) || taken.all >= self.0.most {
            return None;
        }
        taken.all += 1;
        taken.by_name.insert(name.clone(), mine + 1);
        drop(taken);
        Some(Permit {
            permits: self.clone(),
            name: name.clone(),
        })
    }
}

impl<K: Eq + Hash> Drop for Permit<K> {
    fn drop(&mut self) {
        let mut taken = self.permits.lock();
        taken.all -= 1;
        if let Some(mine) = taken.by_name.get_mut(&self.name) {
            *mine -= 1;
            if *mine == 0 {
                taken.by_name.remove(&self.name);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_takes_all_permits_and_each_is_free_again() {
        let permits = Permits::new(16);
        let mut held = Vec::new();
        let mut count = |name: &'static str| {
            let before = held.len();
            held.extend(std::iter::from_fn(|| permits.take(&name)));
            held.len() - before
        };
        assert_eq!(
            ["eve", "bob", "cem", "ann", "eve"].map(&mut count),
            [8, 4, 2, 1, 0]
        );
        drop(held);
        assert!(permits.lock().all == 0);
        assert!(permits.lock().by_name.is_empty());
        assert!(Permits::new(1).take(&"ann").is_some());
    }
}
