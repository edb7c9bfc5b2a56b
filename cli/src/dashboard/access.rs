//! Authentication of the page. A link carries a code that works once and briefly, because other users can read the
//! browser's command line. The page trades the code for the token of this process.

use std::{
    collections::VecDeque,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use cli_base::loopback::Secret;

const CODE_LIFETIME: Duration = Duration::from_secs(60);
/// Unused codes; a further one displaces the oldest.
const MAX_CODES: usize = 64;

/// The token and the unused codes.
pub struct Access {
    token: Secret,
    codes: Mutex<VecDeque<(Secret, Instant)>>,
}

impl Default for Access {
    fn default() -> Self {
        Self {
            token: Secret::random::<32>(),
            codes: Mutex::default(),
        }
    }
}

impl Access {
    /// Draws a code for a link.
    pub fn new_code(&self, now: Instant) -> String {
        let code = Secret::random::<16>();
        let mut codes = self.codes.lock().unwrap_or_else(PoisonError::into_inner);
        if codes.len() >= MAX_CODES {
            codes.pop_front();
        }
        codes.push_back((code.clone(), now + CODE_LIFETIME));
        code.as_str().to_owned()
    }

    /// Returns the token if `code` or `token` is valid. A valid code is used up in either case.
    pub(super) fn admit(&self, code: &str, token: &str, now: Instant) -> Option<&str> {
        let mut codes = self.codes.lock().unwrap_or_else(PoisonError::into_inner);
        let position = codes
            .iter()
            .position(|(known, until)| known.matches(code) && now < *until);
        let has_code = position
            .and_then(|position| codes.remove(position))
            .is_some();
        (has_code || self.token.matches(token)).then_some(self.token.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_works_once_and_for_a_minute() {
        let access = Access::default();
        let now = Instant::now();
        let [used, late, beside_token] = [(); 3].map(|()| access.new_code(now));
        assert_eq!(access.admit("", "", now), None);
        let token = access.admit(&used, "", now).unwrap();
        assert_eq!(access.admit(&used, "", now), None);
        assert_eq!(access.admit(&late, "", now + CODE_LIFETIME), None);
        assert_eq!(access.admit(&beside_token, token, now), Some(token));
        assert_eq!(access.admit(&beside_token, "", now), None);
        assert_eq!(access.admit(&used, token, now + CODE_LIFETIME), Some(token));
        assert_eq!(Access::default().admit("", token, now), None);
    }
}
