//! 1,000 tasks with a secret and an image pinned by digest make a few SSM calls and one manifest request per worker.

use crate::layouts;

#[allow(dead_code)]
#[path = "../grid/images/services.rs"]
mod services;

#[test]
fn a_thousand_tasks_share_their_calls_to_ssm_ecr_and_the_registry() {
    services::check_calls(1_000);
}
