//! One forwarded TCP connection. Its reads and writes are numbered, and may be cancelled, like those of a command.

use std::{io, path::PathBuf};

use proto::{
    limits::EXEC_PIECE_BYTES,
    v1::{ExecExit, ExecTaskResponse},
};
use rustix::net::{Shutdown, shutdown};
use tokio::{io::Interest, net::TcpStream, sync::Mutex, task};
use worker_core::Key;

use super::process::LatestStep;

/// A connection to a port of a task.
pub struct Connection {
    socket: TcpStream,
    reading: Mutex<LatestStep>,
    writing: Mutex<LatestStep>,
}

impl Connection {
    /// Has the keeper connect to a port of this attempt.
    pub async fn open(state_dir: PathBuf, key: Key, port: u32) -> io::Result<Self> {
        let socket = task::spawn_blocking(move || {
            worker_keeper::exec::connect(&state_dir, key.into(), port)
        })
        .await??;
        socket.set_nonblocking(true)?;
        socket.set_nodelay(true)?;
        Ok(Self {
            socket: TcpStream::from_std(socket)?,
            reading: Mutex::default(),
            writing: Mutex::default(),
        })
    }

    /// Waits for bytes from the server. Their end is answered as an exit.
    pub async fn read(&self, number: u64) -> io::Result<ExecTaskResponse> {
        let mut latest = self.reading.lock().await;
        if latest.is_followed_by(number)? {
            let mut data = Vec::with_capacity(EXEC_PIECE_BYTES);
            let read = || {
                Ok(rustix::io::read(
                    &self.socket,
                    rustix::buffer::spare_capacity(&mut data),
                )?)
            };
            let exit = match self.socket.async_io(Interest::READABLE, read).await {
                Ok(length) => (length == 0).then(ExecExit::default),
                Err(error) => Some(ExecExit {
                    code: 1,
                    detail: error.to_string(),
                }),
            };
            *latest = LatestStep {
                number,
                answer: ExecTaskResponse {
                    stdout: data.into(),
                    exit,
                    ..Default::default()
                },
            };
        }
        Ok(latest.answer.clone())
    }

    /// Waits until some of `data` is taken; empty data closes this direction.
    pub async fn write(&self, number: u64, data: &[u8]) -> io::Result<ExecTaskResponse> {
        let mut latest = self.writing.lock().await;
        if latest.is_followed_by(number)? {
            let write = || match data {
                [] => Ok(shutdown(&self.socket, Shutdown::Write).map(|()| 0)?),
                _ => Ok(rustix::io::write(&self.socket, data)?),
            };
            let written = self
                .socket
                .async_io(Interest::WRITABLE, write)
                .await
                .unwrap_or(0) as u32;
            *latest = LatestStep {
                number,
                answer: ExecTaskResponse {
                    written,
                    ..Default::default()
                },
            };
        }
        Ok(latest.answer.clone())
    }

    /// Closes the connection now, though steps may still refer to it.
    pub fn close(&self) {
        let _ = shutdown(&self.socket, Shutdown::Both);
    }
}
