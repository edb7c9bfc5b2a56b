//! An ordered map that keeps a single entry inline. Most jobs have one task, and a tree's smallest node has room for 16.

use std::ops::RangeBounds;

use imbl::OrdMap;

#[derive(Debug, Clone, Default)]
pub(super) enum SmallMap<V: Clone> {
    #[default]
    Empty,
    One(u32, V),
    Many(Box<OrdMap<u32, V>>),
}

impl<V: Clone> SmallMap<V> {
    pub fn len(&self) -> usize {
        match self {
            Self::Empty => 0,
            Self::One(..) => 1,
            Self::Many(map) => map.len(),
        }
    }

    pub fn get(&self, key: &u32) -> Option<&V> {
        match self {
            Self::Empty => None,
            Self::One(only, value) => (only == key).then_some(value),
            Self::Many(map) => map.get(key),
        }
    }

    pub fn contains_key(&self, key: &u32) -> bool {
        self.get(key).is_some()
    }

    pub fn get_or_insert_with(&mut self, key: u32, make: impl FnOnce() -> V) -> &mut V {
        if !self.contains_key(&key) {
            self.insert(key, make());
        }
        match self {
            Self::Empty => unreachable!("it was inserted"),
            Self::One(_, value) => value,
            Self::Many(map) => map.get_mut(&key).expect("it was inserted"),
        }
    }

    /// Returns the value that was replaced.
    pub fn insert(&mut self, key: u32, value: V) -> Option<V> {
        match self {
            Self::Empty => *self = Self::One(key, value),
            Self::One(only, former) if *only == key => {
                return Some(std::mem::replace(former, value));
            }
            Self::One(only, other) => {
                *self = Self::Many(Box::new(OrdMap::from_iter([
                    (*only, other.clone()),
                    (key, value),
                ])));
            }
            Self::Many(map) => return map.insert(key, value),
        }
        None
    }

    pub fn range(&self, keys: impl RangeBounds<u32>) -> impl Iterator<Item = (&u32, &V)> {
        let (mut one, mut many) = match self {
            Self::Empty => (None, None),
            Self::One(key, value) => (keys.contains(key).then_some((key, value)), None),
            Self::Many(map) => (None, Some(map.range(keys))),
        };
        std::iter::from_fn(move || one.take().or_else(|| many.as_mut()?.next()))
    }

    pub fn keys(&self) -> impl Iterator<Item = &u32> {
        self.range(..).map(|(key, _)| key)
    }

    /// The memory of the tree's nodes. Keys mostly arrive in order, which leaves the nodes half full.
    pub fn footprint(&self) -> u64 {
        match self {
            Self::Empty | Self::One(..) => 0,
            Self::Many(map) => 320 + 56 * map.len() as u64,
        }
    }
}
