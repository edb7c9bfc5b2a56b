//! Reads a log whose large streams may come as links to S3, and so pass by a tunnel.
//!
//! A link is only a shortcut. After any trouble the rest comes through the grid, which also names the cause if there is one.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use client::Piece;
use futures::StreamExt;
use millgrid_http::{
    StatusCode,
    line::{Line, Manner, Pieces, Request},
};
use proto::v1::{LogLink, LogStream, ReadLogsRequest};
use tokio::time::{Instant, timeout_at};

use crate::connection::traffic::stall_reporter;

/// The bytes that one hash of a [`LogLink`] covers.
const CHUNK_BYTES: u64 = 1 << 20;
/// The time after which S3 counts as out of this machine's reach.
const FIRST_CONTACT: Duration = Duration::from_secs(3);

/// The ways to logs, which the readers of one command share.
#[derive(Clone)]
pub(super) struct LogRoutes {
    pub(super) grid: client::Grid,
    s3: Line,
    is_s3_unreachable: Arc<AtomicBool>,
}

impl LogRoutes {
    pub(super) fn new(grid: &client::Grid, is_quiet: bool) -> Self {
        Self {
            grid: grid.for_transfer(),
            s3: Line::new(grid.deadline(), Arc::new(|_| {}), stall_reporter(is_quiet)),
            is_s3_unreachable: Arc::default(),
        }
    }
}

/// One attempt's log, from its start and without `follow`.
pub(super) struct LogReader {
    routes: LogRoutes,
    /// The request for the bytes that were not returned yet.
    rest: ReadLogsRequest,
    logs: client::Logs,
    linked: Option<LinkedStream>,
}

impl LogReader {
    pub(super) fn new(routes: &LogRoutes, mut request: ReadLogsRequest) -> Self {
        request.links &= !routes.is_s3_unreachable.load(Ordering::Relaxed);
        Self {
            routes: routes.clone(),
            rest: request,
            logs: routes.grid.jobs().logs(request),
            linked: None,
        }
    }

    /// Ends the transfers until the next read.
    pub(super) fn pause(&mut self) {
        self.logs.pause();
        if let Some(linked) = &mut self.linked {
            linked.body = None;
        }
    }

    /// The next piece; `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Piece>, client::Error> {
        while self.rest.links {
            if let Some(linked) = &mut self.linked {
                let Some(piece) = linked.next(&self.routes).await? else {
                    self.give_up_links();
                    break;
                };
                self.linked.take_if(|_| piece.end);
                return Ok(Some(self.advance(piece)));
            }

            match self.logs.next().await {
                // S3 may lack a log that its worker still has.
                Err(client::Error::Refused(_))
                | Ok(Some(Piece {
                    lost_bytes: 1.., ..
                })) => self.give_up_links(),
                Ok(Some(piece)) => match self.logs.link() {
                    Some(link) => self.linked = Some(LinkedStream::new(link.clone(), piece)),
                    None => return Ok(Some(self.advance(piece))),
                },
                ended => return ended,
            }
        }
        self.logs.next().await
    }

    fn advance(&mut self, piece: Piece) -> Piece {
        let end = (piece.offset + piece.data.len() as u64) as i64;
        match piece.stream {
            LogStream::Stderr => self.rest.stderr_offset = end,
            _ => self.rest.stdout_offset = end,
        }
        self.rest.attempt = piece.attempt;
        piece
    }

    fn give_up_links(&mut self) {
        self.linked = None;
        self.rest.links = false;
        self.logs = self.routes.grid.jobs().logs(self.rest);
    }
}

/// The download of one link.
struct LinkedStream {
    link: LogLink,
    /// An empty piece at the next offset.
    position: Piece,
    body: Option<Pieces>,
    /// The unverified bytes from the start of the current chunk on.
    buffer: BytesMut,
}

impl LinkedStream {
    fn new(link: LogLink, position: Piece) -> Self {
        Self {
            link,
            position,
            body: None,
            buffer: BytesMut::new(),
        }
    }

    /// The next piece; `None` if the link doesn't yield it.
    async fn next(&mut self, routes: &LogRoutes) -> Result<Option<Piece>, client::Error> {
        let Some(deadline) = routes.grid.deadline() else {
            return Ok(self.verified_piece(routes).await);
        };

        let started = Instant::now();
        match timeout_at(deadline, self.verified_piece(routes)).await {
            Ok(piece) if Instant::now() < deadline => Ok(piece),
            _ => Err(client::Error::TimedOut {
                waited: started.elapsed(),
                request_id: String::new(),
            }),
        }
    }

    async fn verified_piece(&mut self, routes: &LogRoutes) -> Option<Piece> {
        let offset = self.position.offset;
        let number = offset / CHUNK_BYTES;
        let start = number * CHUNK_BYTES;
        let end = self.link.length.min(start + CHUNK_BYTES);
        if offset >= end {
            return None;
        }

        let chunk = self.download(routes, start, (end - start) as usize).await?;
        let expected = self
            .link
            .chunk_hashes
            .chunks(blake3::OUT_LEN)
            .nth(number as usize)?;
        if blake3::hash(&chunk).as_bytes() != expected {
            return None;
        }

        self.position.offset = end;
        Some(Piece {
            offset,
            data: chunk.slice((offset - start) as usize..),
            end: end == self.link.length,
            ..self.position
        })
    }

    /// Reads a chunk. A broken response is resumed if it has brought any byte.
    async fn download(&mut self, routes: &LogRoutes, start: u64, length: usize) -> Option<Bytes> {
        let mut opened_at = None;
        while self.buffer.len() < length {
            let offset = start + self.buffer.len() as u64;
            let body = match &mut self.body {
                Some(body) => body,
                None if opened_at == Some(offset) => return None,
                closed => {
                    opened_at = Some(offset);
                    closed.insert(open(routes, &self.link.url, offset).await?)
                }
            };

            match body.next().await {
                Some(Ok(bytes)) => self.buffer.extend_from_slice(&bytes),
                Some(Err(_)) | None => self.body = None,
            }
        }
        Some(self.buffer.split_to(length).freeze())
    }
}

async fn open(routes: &LogRoutes, url: &str, offset: u64) -> Option<Pieces> {
    let request = Request::get(url).header("range", format!("bytes={offset}-"));
    let request = request.body(Bytes::new()).ok()?;

    let manner = Manner {
        first_contact: FIRST_CONTACT,
        has_detour: true,
        reads_whole: false,
        carrier: None,
    };
    let Ok(response) = routes.s3.send_with(request, manner).await else {
        routes.is_s3_unreachable.store(true, Ordering::Relaxed);
        return None;
    };
    (response.status() == StatusCode::PARTIAL_CONTENT).then(|| response.into_body())
}
