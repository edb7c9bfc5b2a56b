//! A short-lived cache of answers from AWS, with single flight: tasks that ask at the same time share one request.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime},
};

use tokio::{sync::OnceCell, time::sleep};

/// A failure is shared for this long, so that a thousand waiting tasks don't add to a throttled service's load.
const FAILURE_LIFE: Duration = Duration::from_secs(1);

/// An answer and its expiry. The wall clock counts while a machine hibernates, and timers don't.
type Slot<T, E> = Arc<OnceCell<(Result<T, E>, SystemTime)>>;
type Slots<T, E> = Mutex<HashMap<String, Slot<T, E>>>;

/// Answers by name. Each is dropped from memory when it expires.
pub struct Recent<T, E> {
    life: Duration,
    slots: Arc<Slots<T, E>>,
}

impl<T, E> Recent<T, E>
where
    T: Clone + Send + Sync + 'static,
    E: Clone + Send + Sync + 'static,
{
    /// A cache that keeps each successful answer for `life`.
    pub fn new(life: Duration) -> Self {
        Self {
            life,
            slots: Arc::default(),
        }
    }

    /// The cached answer, or else that of `request`. If the task that asks is cancelled, another that waits takes over.
    pub async fn get(
        &self,
        name: &str,
        request: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let slot = {
            let mut slots = lock(&self.slots);
            let now = SystemTime::now();
            slots.retain(|_, slot| {
                slot.get()
                    .map_or(Arc::strong_count(slot) > 1, |(_, expiry)| now < *expiry)
            });
            Arc::clone(slots.entry(name.to_owned()).or_default())
        };
        let fill = || async {
            let answer = request.await;
            let life = if answer.is_ok() {
                self.life
            } else {
                FAILURE_LIFE
            };
            let slots = Arc::clone(&self.slots);
            let filled = Arc::clone(&slot);
            tokio::spawn(async move {
                sleep(life).await;
                lock(&slots).retain(|_, slot| !Arc::ptr_eq(slot, &filled));
            });
            (answer, SystemTime::now() + life)
        };
        slot.get_or_init(fill).await.0.clone()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    use futures::{FutureExt, future::join_all};

    use super::*;

    async fn count(calls: &AtomicU32) -> Result<u32, ()> {
        tokio::task::yield_now().await;
        Ok(calls.fetch_add(1, Relaxed))
    }

    #[tokio::test]
    async fn tasks_share_one_request_for_each_name() {
        let recent = Recent::new(Duration::from_secs(3_600));
        let calls = AtomicU32::new(0);
        assert_eq!(
            recent.get("a", std::future::pending()).now_or_never(),
            None,
            "this request is cancelled"
        );
        assert_eq!(
            join_all((0..100).map(|_| recent.get("a", count(&calls)))).await,
            [Ok(0); 100]
        );
        assert_eq!(
            (
                recent.get("a", count(&calls)).await,
                recent.get("b", count(&calls)).await
            ),
            (Ok(0), Ok(1))
        );
    }

    #[tokio::test]
    async fn an_expired_answer_is_renewed_and_leaves_memory() {
        let recent = Recent::new(Duration::ZERO);
        let calls = AtomicU32::new(0);
        assert_eq!(
            (
                recent.get("a", count(&calls)).await,
                recent.get("a", count(&calls)).await
            ),
            (Ok(0), Ok(1))
        );
        while !lock(&recent.slots).is_empty() {
            tokio::task::yield_now().await;
        }
    }
}
