//! A cache of recently resolved images, keyed by request.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
};

use super::{lock, manifest::Resolved};

/// Answers that are kept in memory.
const MAX_ANSWERS: usize = 256;

/// Recently resolved images. The least recently used comes first, and is evicted next.
#[derive(Default)]
pub struct ResolutionCache(Mutex<VecDeque<(String, Arc<Resolved>)>>);

impl ResolutionCache {
    pub fn find(&self, name: &str) -> Option<Arc<Resolved>> {
        let mut answers = lock(&self.0);
        let place = answers.iter().rposition(|(known, _)| known == name)?;
        let (name, image) = answers.remove(place)?;
        answers.push_back((name, Arc::clone(&image)));
        Some(image)
    }

    pub fn insert(&self, name: String, image: &Arc<Resolved>) {
        let mut answers = lock(&self.0);
        answers.retain(|(known, _)| *known != name);
        if answers.len() == MAX_ANSWERS {
            answers.pop_front();
        }
        answers.push_back((name, Arc::clone(image)));
    }

    pub fn forget(&self, name: &str) {
        lock(&self.0).retain(|(known, _)| known != name);
    }
}
