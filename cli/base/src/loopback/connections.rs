//! Limits on connections. Anonymous ones are counted apart from those that have signed in, and the oldest is closed to make
//! room for a new one, so holding connections open locks nobody out.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

/// The most open connections that haven't signed in. A further one closes the oldest.
const MAX_ANONYMOUS: usize = 256;
/// The time that a connection has to sign in before it can be evicted.
const GRACE: Duration = Duration::from_millis(250);

/// The open connections of one server.
#[derive(Clone)]
pub(super) struct Connections(Arc<Mutex<Table>>);

#[derive(Default)]
struct Table {
    last_id: u64,
    /// Each connection's time of arrival, and the switch that evicts it.
    anonymous: BTreeMap<u64, (Instant, watch::Sender<bool>)>,
    signed_in: BTreeSet<u64>,
    max_signed_in: usize,
}

/// One connection, which counts against the limits until this is dropped.
pub struct Connection {
    id: u64,
    all: Connections,
    is_evicted: watch::Receiver<bool>,
}

impl Connections {
    pub fn new(max_signed_in: usize) -> Self {
        Self(Arc::new(Mutex::new(Table {
            max_signed_in,
            ..Table::default()
        })))
    }

    /// Adds an anonymous connection.
    pub async fn admit(&self) -> Arc<Connection> {
        if self.lock().anonymous.len() >= MAX_ANONYMOUS {
            self.evict_oldest().await;
        }
        let (evict, is_evicted) = watch::channel(false);
        let mut table = self.lock();
        table.last_id += 1;
        let id = table.last_id;
        table.anonymous.insert(id, (Instant::now(), evict));
        Arc::new(Connection {
            id,
            all: self.clone(),
            is_evicted,
        })
    }

    /// Evicts the oldest anonymous connection, unless it signs in within its grace.
    pub async fn evict_oldest(&self) {
        let oldest = self
            .lock()
            .anonymous
            .first_key_value()
            .map(|(id, (since, _))| (*id, *since));
        let Some((id, since)) = oldest else { return };
        sleep_until(since + GRACE).await;
        if let Some((_, evict)) = self.lock().anonymous.remove(&id) {
            evict.send_replace(true);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Connection {
    /// Protects the connection from eviction. Returns false if too many have signed in.
    pub fn sign_in(&self) -> bool {
        let mut table = self.all.lock();
        if table.signed_in.len() < table.max_signed_in && table.anonymous.remove(&self.id).is_some()
        {
            table.signed_in.insert(self.id);
        }
        table.signed_in.contains(&self.id)
    }

    /// Returns when the connection must be closed.
    pub async fn evicted(&self) {
        let has_signed_in = self
            .is_evicted
            .clone()
            .wait_for(|is_evicted| *is_evicted)
            .await
            .is_err();
        if has_signed_in {
            pending::<()>().await;
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let mut table = self.all.lock();
        table.anonymous.remove(&self.id);
        table.signed_in.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_anonymous_connections_make_room() {
        let connections = Connections::new(1);
        let mut others = Vec::new();
        let user = connections.admit().await;
        assert!(user.sign_in());
        for _ in 0..=MAX_ANONYMOUS {
            others.push(connections.admit().await);
        }
        assert_eq!(
            [&user, &others[0], &others[1]].map(|one| *one.is_evicted.borrow()),
            [false, true, false]
        );
        assert!(user.sign_in());
        assert!(!others[1].sign_in());
        drop(user);
        assert!(!others[0].sign_in());
        assert!(others[1].sign_in());
    }
}
