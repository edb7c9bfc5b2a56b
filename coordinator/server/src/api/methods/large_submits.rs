//! Requests with the jobs of a whole submit, which may be larger than any other request.

use bytes::Bytes;
use prost::Message;
use proto::{
    ErrorReason,
    codec::undecodable,
    internal::{call_request::Request, call_response::Response},
    limits::JOBS_IN_A_SUBMIT,
    methods::Method,
    v1::GetHistoryRequest,
};
use tonic::{Code, Extensions, Status};

use crate::api::{Frontend, status};

/// The first rules version whose members all relay a submit of the full size.
const LARGE_RELAY_RULES: u32 = 8;
/// Bytes of a submit while a coordinator of an older release may lead. Its relay breaks, for all callers, at 8 MiB.
const MAX_OLDER_SUBMIT_BYTES: usize = 7 << 20;

/// The jobs of a `SubmitJobsRequest`, without their content.
#[derive(Message)]
struct Submitted {
    #[prost(message, repeated, tag = "2")]
    specs: Vec<()>,
}

/// The jobs of a `PlanJobsRequest`, without their content.
#[derive(Message)]
struct Planned {
    #[prost(message, repeated, tag = "1")]
    specs: Vec<()>,
}

/// Whether the method's request may hold all jobs of a submit.
pub(super) fn has_many_jobs(method: Method) -> bool {
    matches!(method, Method::SubmitJobs | Method::PlanJobs)
}

/// Refuses a large request with too many jobs before it is decoded: an empty job takes two bytes on the wire, and hundreds
/// in memory. The core counts the jobs of smaller requests.
pub(super) fn check_count(method: Method, request: &Bytes) -> Result<(), Status> {
    let count = match method {
        _ if request.len() <= status::MESSAGE_BYTES => return Ok(()),
        Method::SubmitJobs => Submitted::decode(request.clone())
            .map_err(undecodable)?
            .specs
            .len(),
        Method::PlanJobs => Planned::decode(request.clone())
            .map_err(undecodable)?
            .specs
            .len(),
        _ => return Ok(()),
    };
    if count > JOBS_IN_A_SUBMIT {
        let message = format!("{count} jobs in one submit, 1 to {JOBS_IN_A_SUBMIT}");
        return Err(status::invalid(
            "specs",
            &message,
            "split them into several submits",
        ));
    }
    Ok(())
}

/// Refuses a request that a leader of an older release couldn't receive.
pub(super) async fn check_relay(
    front: &Frontend,
    extensions: &Extensions,
    request: &Request,
) -> Result<(), Status> {
    if !matches!(request, Request::SubmitJobs(_) | Request::PlanJobs(_))
        || request.encoded_len() <= MAX_OLDER_SUBMIT_BYTES
    {
        return Ok(());
    }
    match front
        .unary(
            extensions,
            Request::GetHistory(GetHistoryRequest::default()),
        )
        .await?
    {
        Response::History(history) if history.rules_version >= LARGE_RELAY_RULES => Ok(()),
        _ => {
            let most = MAX_OLDER_SUBMIT_BYTES >> 20;
            let message =
                format!("a submit can have at most {most} MiB until all coordinators are upgraded");
            Err(status::refused(
                Code::InvalidArgument,
                ErrorReason::MessageTooLarge,
                &message,
                "split it into several submits",
                "",
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::v1::{JobSpec, PlanJobsRequest, SubmitJobsRequest};

    use super::*;

    #[test]
    fn the_jobs_of_a_large_request_are_counted_before_it_is_decoded() {
        for (count, is_allowed) in [(JOBS_IN_A_SUBMIT, true), (JOBS_IN_A_SUBMIT + 1, false)] {
            let specs = vec![
                JobSpec {
                    name: "x".repeat(500),
                    ..JobSpec::default()
                };
                count
            ];
            let plan = PlanJobsRequest {
                specs: specs.clone(),
                edges: Vec::new(),
            }
            .encode_to_vec();
            let submit = SubmitJobsRequest {
                specs,
                ..SubmitJobsRequest::default()
            }
            .encode_to_vec();
            assert_eq!(
                check_count(Method::PlanJobs, &plan.into()).is_ok(),
                is_allowed
            );
            assert_eq!(
                check_count(Method::SubmitJobs, &submit.into()).is_ok(),
                is_allowed
            );
        }
    }
}
