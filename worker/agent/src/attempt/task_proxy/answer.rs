//! An answer on its way to a task: it ends with the task, and says so when the coordinator is lost.

use std::{
    convert::Infallible,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use proto::ErrorReason;
use tokio::sync::watch;
use tonic::{Code, Status, body::Body, codegen::http::HeaderMap};

use super::{refused, task_is_over};

struct AnswerBody {
    inner: Body,
    over: Pin<Box<dyn Future<Output = ()> + Send>>,
    ended: bool,
    _open: Arc<()>,
}

/// The same answer, until the attempt is over. `open` is held as long as it lasts.
pub fn until(inner: Body, mut over: watch::Receiver<()>, open: Arc<()>) -> Body {
    let over = Box::pin(async move {
        // Nothing is ever sent: this returns when the sender is dropped.
        let _ = over.changed().await;
    });
    Body::new(AnswerBody {
        inner,
        over,
        ended: false,
        _open: open,
    })
}

impl http_body::Body for AnswerBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = self.get_mut();
        if this.ended {
            return Poll::Ready(None);
        }
        let status = if this.over.as_mut().poll(context).is_ready() {
            task_is_over()
        } else {
            match Pin::new(&mut this.inner).poll_frame(context) {
                Poll::Ready(Some(Err(lost))) => {
                    let message = format!(
                        "the connection to the coordinator was lost: {}",
                        lost.message()
                    );
                    refused(
                        Code::Unavailable,
                        ErrorReason::NoCoordinator,
                        &message,
                        "call again",
                    )
                }
                Poll::Ready(frame) => return Poll::Ready(frame.and_then(Result::ok).map(Ok)),
                Poll::Pending => return Poll::Pending,
            }
        };
        this.ended = true;
        Poll::Ready(Some(Ok(Frame::trailers(trailers(&status)))))
    }

    fn is_end_stream(&self) -> bool {
        self.ended || self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::default()
    }
}

fn trailers(status: &Status) -> HeaderMap {
    let mut headers = HeaderMap::new();
    // Text that can't be a header's value is left out; the code always can.
    let _ = status.add_header(&mut headers);
    headers
}
