//! Skipping tests that need privileges which the machine doesn't grant.

/// Reports that a test is skipped, and why. Under `CI=true`, `cargo xtask test` counts it as failed.
pub fn skip(needs: &str, reason: &str) {
    eprintln!("SKIPPED: it needs {needs}: {reason}");
}
