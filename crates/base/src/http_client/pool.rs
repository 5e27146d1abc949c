//! Keeps idle connections for reuse.

use std::sync::Mutex;
use std::time::Duration;

use drave_primitives::Unpoisoned;
use tokio::time::Instant;

use super::client::Client;

/// Idle connections. A request takes its connection out, so cancelling the request closes it.
pub struct Pool {
    idle_timeout: Duration,
    /// Each connection with its origin and the time of its last response, oldest first.
    idle: Mutex<Vec<(Client, String, Instant)>>,
}

impl Pool {
    /// `idle_timeout` must be shorter than the server's, so that no request races with the closing
    /// of its connection.
    pub const fn new(idle_timeout: Duration) -> Pool {
        let idle = Mutex::new(Vec::new());
        Pool { idle_timeout, idle }
    }

    /// Takes the newest connection to `origin`, and closes all expired connections.
    pub fn take(&self, origin: &str) -> Option<Client> {
        let mut idle = self.idle.lock().unpoisoned();
        idle.retain(|(.., used_at)| used_at.elapsed() < self.idle_timeout);
        let position = idle.iter().rposition(|(_, it, _)| it == origin)?;
        Some(idle.remove(position).0)
    }

    /// Keeps a connection whose response has been read completely.
    pub fn put(&self, origin: String, client: Client) {
        let mut idle = self.idle.lock().unpoisoned();
        idle.push((client, origin, Instant::now()));
    }

    /// Closes the oldest connection if there are more than `count_max`.
    pub fn evict_above(&self, count_max: usize) {
        let mut idle = self.idle.lock().unpoisoned();
        if idle.len() > count_max {
            idle.remove(0);
        }
    }
}
