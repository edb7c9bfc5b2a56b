//! The secrets by which callers sign in.

use serde::{Deserialize, Serialize};

/// Random bytes in hexadecimal.
#[derive(Clone, Serialize, Deserialize)]
pub struct Secret(String);

impl Secret {
    pub fn random<const BYTES: usize>() -> Self {
        let mut bytes = [0; BYTES];
        getrandom::fill(&mut bytes)
            .expect("the operating system has randomness once it has booted");
        Self(hex::encode(bytes))
    }

    /// Compares the hashes, whose equality takes constant time.
    pub fn matches(&self, text: &str) -> bool {
        blake3::hash(text.as_bytes()) == blake3::hash(self.0.as_bytes())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}
