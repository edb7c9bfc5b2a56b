//! Starts tokio's tasks with one type of future. tokio's own functions compile their machinery anew for each caller.

use futures::future::BoxFuture;
use tokio::{runtime::Handle, task::JoinHandle};

/// Runs `work` on the current runtime. Dropping the handle leaves the work running.
pub fn spawn(work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn_on(&Handle::current(), work)
}

/// Like [`spawn`], on `runtime`.
pub fn spawn_on(runtime: &Handle, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    runtime.spawn(Box::pin(work) as BoxFuture<'static, ()>)
}
