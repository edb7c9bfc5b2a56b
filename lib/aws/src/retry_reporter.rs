//! Reports the errors of retried requests, which the SDK would otherwise hide.

use std::error::Error;

use aws_sdk_s3::{
    config::{
        ConfigBag, Intercept, RuntimeComponents, interceptors::FinalizerInterceptorContextRef,
    },
    error::BoxError,
};

/// Passes the result of each try to a callback: its transient error, or `None` on success.
#[derive(Debug)]
pub(crate) struct RetryReporter(pub fn(Option<String>));

impl Intercept for RetryReporter {
    fn name(&self) -> &'static str {
        "RetryReporter"
    }

    fn read_after_attempt(
        &self,
        context: &FinalizerInterceptorContextRef<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        let trouble = match context.output_or_error() {
            None | Some(Ok(_)) => None,
            Some(Err(error)) => Some(
                match context
                    .response()
                    .map(|response| response.status().as_u16())
                {
                    // A client error such as 403 or 404 is a definite answer, and is not reported.
                    Some(status) if status < 500 && status != 429 => return Ok(()),
                    Some(status) => format!("S3 answers with {status}"),
                    None if error.is_timeout_error() => "S3 doesn't answer".to_owned(),
                    None => {
                        let first = error.as_connector_error().map(|error| error as &dyn Error);
                        let chain = std::iter::successors(first.or(error.source()), |error| {
                            (*error).source()
                        });
                        let last = chain
                            .last()
                            .map_or_else(|| error.to_string(), ToString::to_string);
                        format!("S3 can't be reached: {last}")
                    }
                },
            ),
        };
        (self.0)(trouble);
        Ok(())
    }
}

/// The message of an error's root cause, on one line. The SDK's own message says only that something went wrong.
pub fn root_cause(error: &(dyn Error + 'static)) -> String {
    let message = std::iter::successors(Some(error), |error| (*error).source())
        .last()
        .unwrap_or(error)
        .to_string();
    message
        .lines()
        .map(str::trim)
        .collect::<Vec<_>>()
        .join("; ")
        .replace(":;", ":")
}
