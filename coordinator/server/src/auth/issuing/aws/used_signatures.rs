//! Replay protection: recent signatures, each with the binding that it was used for.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Mutex, PoisonError},
    time::{Duration, SystemTime},
};

/// A signature's longest validity: from five minutes before its date, by this clock, until five after.
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(10 * 60);
/// Signatures kept, a few megabytes. Beyond this the oldest are dropped, so that a rush locks nobody out.
const MAX_SIGNATURES: usize = 20_000;

/// Remembers each signature for as long as it could be used again.
#[derive(Default)]
pub struct UsedSignatures(Mutex<Signatures>);

#[derive(Default)]
struct Signatures {
    bindings: HashMap<String, String>,
    /// The signatures with their arrival times, oldest first.
    order: VecDeque<(SystemTime, String)>,
}

impl UsedSignatures {
    /// Whether `signature` is new, or was used for the same `binding`: a caller that lost the answer may retry.
    pub fn claim(&self, signature: &str, binding: &str, now: SystemTime) -> bool {
        let mut signatures = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Signatures { bindings, order } = &mut *signatures;
        // A clock that was set back keeps signatures longer, no more than `MAX_SIGNATURES` in any case.
        let over = |time: SystemTime| {
            now.duration_since(time)
                .is_ok_and(|age| age > SIGNATURE_LIFETIME)
        };
        while order.len() >= MAX_SIGNATURES || order.front().is_some_and(|(time, _)| over(*time)) {
            let (_, oldest) = order.pop_front().expect("it isn't empty");
            bindings.remove(&oldest);
        }
        if let Some(known) = bindings.get(signature) {
            return known == binding;
        }
        bindings.insert(signature.to_owned(), binding.to_owned());
        order.push_back((now, signature.to_owned()));
        true
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn a_signature_is_good_for_one_binding_while_it_lasts() {
        let used = UsedSignatures::default();
        let at = |seconds: u64| UNIX_EPOCH + Duration::from_secs(seconds);
        assert!(used.claim("a", "one", at(0)));
        assert!(used.claim("a", "one", at(600)), "asked again");
        assert!(!used.claim("a", "two", at(600)));
        assert!(used.claim("b", "two", at(600)));
        assert!(
            used.claim("a", "two", at(601)),
            "AWS itself takes it no longer"
        );
    }

    #[test]
    fn no_more_are_kept_than_there_is_capacity_for() {
        let used = UsedSignatures::default();
        for number in 0..MAX_SIGNATURES + 10 {
            assert!(used.claim(&number.to_string(), "one", UNIX_EPOCH));
        }
        let signatures = used.0.lock().unwrap_or_else(PoisonError::into_inner);
        assert_eq!(
            (signatures.bindings.len(), signatures.order.len()),
            (MAX_SIGNATURES, MAX_SIGNATURES)
        );
        assert!(
            signatures
                .bindings
                .contains_key(&(MAX_SIGNATURES + 9).to_string())
        );
        assert!(!signatures.bindings.contains_key("9"));
    }
}
