//! Request ids, which make writes idempotent.

/// A fresh request id: 128 random bits in hexadecimal.
pub fn request_id() -> String {
    hex::encode(crate::random::<16>())
}

#[cfg(test)]
mod tests {
    #[test]
    fn request_ids_are_hexadecimal_and_differ() {
        let one = super::request_id();
        let other = super::request_id();
        assert_eq!(one.len(), 32);
        assert!(one.bytes().all(|byte| byte.is_ascii_hexdigit()));
        assert_ne!(one, other);
    }
}
