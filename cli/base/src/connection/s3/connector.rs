//! Sends the AWS SDK's requests over a [`Line`], so that they outlast an outage as those to presigned URLs do.

use std::{sync::Arc, time::Duration};

use aws_sdk_s3::{Client, config::StalledStreamProtectionConfig, error::BoxError};
use aws_smithy_runtime_api::client::{
    http::{HttpClient, HttpConnector, HttpConnectorFuture, SharedHttpConnector, http_client_fn},
    orchestrator::{HttpRequest, HttpResponse},
    result::ConnectorError,
};
use aws_smithy_types::{body::SdkBody, byte_stream::ByteStream};
use futures::TryStreamExt;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use millgrid_http::{
    Failure,
    line::{Body, Carrier, Line, Manner, Pieces, Request, Response},
};

/// The endpoint is the user's own setting, so one that accepts no connection is probably wrong.
const FIRST_CONTACT: Duration = Duration::from_millis(1_500);

/// A client with the same settings and credentials that uses `line`.
pub(super) fn over(line: Line, client: &Client) -> Client {
    let network = millgrid_aws::network();
    let http_client = http_client_fn(move |settings, components| {
        SharedHttpConnector::new(LineConnector {
            line: line.clone(),
            verbatim: network.http_connector(settings, components),
        })
    });

    let config = client
        .config()
        .to_builder()
        .http_client(http_client)
        .stalled_stream_protection(StalledStreamProtectionConfig::disabled());
    Client::from_conf(config.build())
}

#[derive(Debug)]
struct LineConnector {
    line: Line,
    /// The SDK's own connector, for keys such as `a/./b`, which a line's URL parser would shorten.
    verbatim: SharedHttpConnector,
}

impl HttpConnector for LineConnector {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let has_dot_segment = request
            .uri()
            .split(['/', '?'])
            .any(|part| matches!(part, "." | ".."));
        // A download continues a body that breaks off. The SDK reads every other body itself, and can't.
        let is_download = request.method() == "GET" && !request.uri().contains("list-type=");

        let manner = Manner {
            first_contact: FIRST_CONTACT,
            has_detour: false,
            reads_whole: !is_download,
            carrier: has_dot_segment.then(|| carrier(self.verbatim.clone())),
        };
        let sending = send(self.line.clone(), request, manner);
        // The line has repeated the request already, and the SDK doesn't repeat it after this kind of error.
        HttpConnectorFuture::new(async { sending.await.map_err(ConnectorError::user) })
    }
}

async fn send(line: Line, request: HttpRequest, manner: Manner) -> Result<HttpResponse, BoxError> {
    let (head, body) = request.try_into_http1x()?.into_parts();
    let body = ByteStream::new(body).collect().await?.into_bytes();

    let response = line
        .send_with(Request::from_parts(head, body), manner)
        .await?;
    let framed = response.map(|pieces| StreamBody::new(pieces.map_ok(Frame::data)));
    Ok(framed.map(SdkBody::from_body_1_x).try_into()?)
}

fn carrier(connector: SharedHttpConnector) -> Carrier {
    Arc::new(move |request| Box::pin(carry(connector.clone(), request)))
}

async fn carry(
    connector: SharedHttpConnector,
    request: Request<Option<Body>>,
) -> Result<Response<Pieces>, Failure> {
    let authority = request.uri().authority();
    let host = authority.map(ToString::to_string).unwrap_or_default();
    let broken = move |error: BoxError| Failure::Unreachable {
        host: host.clone(),
        why: millgrid_aws::root_cause(&*error),
    };

    let request = request.map(|body| body.map_or_else(SdkBody::empty, SdkBody::from_body_1_x));
    let exchange = async {
        let response = connector.call(request.try_into()?).await?;
        Ok::<_, BoxError>(response.try_into_http1x()?)
    };

    let response = exchange.await.map_err(&broken)?;
    Ok(response.map(|body| -> Pieces { Box::pin(body.into_data_stream().map_err(broken)) }))
}
