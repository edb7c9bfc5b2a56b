//! Reads the messages with which AWS denies a call.

/// Stands in both "with an explicit deny in a ..." and "because no ... allows".
const BY_POLICY: &str = "service control policy";
/// Begins several hundred bytes that only `sts:DecodeAuthorizationMessage` can read.
const ENCODED: &str = "Encoded authorization failure message";

/// Whether a service control policy of the account's organization denied the call. No IAM policy can override that.
pub fn is_by_organization(message: &str) -> bool {
    message.contains(BY_POLICY)
}

/// A message on one line, and without the encoded details that EC2 appends.
pub fn readable(message: &str) -> String {
    let plain = message
        .split_once(ENCODED)
        .map_or(message, |(plain, _)| plain);
    plain.trim_end().replace('\n', " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denial_keeps_its_cause_and_loses_its_encoded_part() {
        let cause = "not authorized to perform: ec2:CreateFleet with an explicit deny in a service control policy.";
        let message = format!("{cause} {ENCODED}: g4oZPBqZ");

        assert_eq!(readable(&message), cause);
        assert!(is_by_organization(&message));
        assert!(!is_by_organization(
            "no identity-based policy allows the action"
        ));
    }
}
