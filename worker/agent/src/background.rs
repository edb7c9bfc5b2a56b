//! Starts tokio's tasks with one type of future, and one of closure. tokio's own functions compile their machinery anew for
//! each place that calls them.

use std::any::Any;

use futures::future::BoxFuture;
use tokio::{
    runtime::Handle,
    task::{JoinError, JoinHandle},
};

/// Runs `work` on `runtime`. Dropping the handle leaves the work running.
pub fn spawn_on(runtime: &Handle, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    runtime.spawn(Box::pin(work) as BoxFuture<'static, ()>)
}

/// Runs `work` on a thread that may block. The error says that it panicked, or that the runtime has shut down.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    let work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(|| Box::new(work()));
    let done = tokio::task::spawn_blocking(work).await?;
    Ok(*done.downcast().expect("the box holds what `work` returned"))
}
