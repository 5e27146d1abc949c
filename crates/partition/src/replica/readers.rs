//! Tracks the clients that fetch from a partition, with the time of each client's last fetch.
//! Followers report their clients to the leader.

use std::net::IpAddr;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_api::partitions::Reader;
use drave_storage::Unpoisoned;

use crate::limits::PARTITION_READERS_MAX;

/// The clients that have fetched most recently. Not replicated.
#[derive(Debug, Default)]
pub struct Readers(Mutex<Vec<Seen>>);

/// The time of a fetch session's last request, shared with the partitions that the request skips.
#[derive(Clone, Debug, Default)]
pub(crate) struct LastFetch(Arc<AtomicI64>);

impl LastFetch {
    pub(crate) fn set(&self, now_ms: i64) {
        self.0.store(now_ms, Ordering::Relaxed);
    }
}

#[derive(Debug)]
struct Seen {
    client_id: String,
    host: IpAddr,
    noted_ms: i64,
    session: Option<LastFetch>,
}

impl Seen {
    fn at_ms(&self) -> i64 {
        let session = self.session.as_ref();
        session.map_or(self.noted_ms, |it| {
            it.0.load(Ordering::Relaxed).max(self.noted_ms)
        })
    }

    fn follows(&self, session: &LastFetch) -> bool {
        (self.session.as_ref()).is_some_and(|it| Arc::ptr_eq(&it.0, &session.0))
    }
}

/// Records a fetch. Beyond [`PARTITION_READERS_MAX`] clients, the least recent one is evicted.
fn note<'a>(seen: &'a mut Vec<Seen>, client_id: &str, host: IpAddr, now_ms: i64) -> &'a mut Seen {
    let is_client = |known: &Seen| known.host == host && known.client_id == client_id;
    let position = seen.iter().position(is_client).unwrap_or_else(|| {
        if seen.len() >= PARTITION_READERS_MAX
            && let Some(oldest) = (0..seen.len()).min_by_key(|position| seen[*position].at_ms())
        {
            seen.swap_remove(oldest);
        }
        seen.push(Seen {
            client_id: client_id.to_owned(),
            host,
            noted_ms: now_ms,
            session: None,
        });
        seen.len() - 1
    });
    let known = &mut seen[position];
    known.noted_ms = known.noted_ms.max(now_ms);
    known
}

impl Readers {
    /// Records a Fetch request.
    pub fn note(&self, client_id: &str, host: IpAddr, now_ms: i64) {
        note(&mut self.0.lock().unpoisoned(), client_id, host, now_ms);
    }

    /// Records a Fetch request, and all later requests of its session.
    pub(crate) fn follow(&self, client_id: &str, host: IpAddr, now_ms: i64, session: &LastFetch) {
        let mut seen = self.0.lock().unpoisoned();
        let known = note(&mut seen, client_id, host, now_ms);
        if !known.follows(session) {
            known.session = Some(session.clone());
        }
    }

    /// Ignores the later requests of a session that has removed this partition.
    pub(crate) fn unfollow(&self, session: &LastFetch) {
        let mut seen = self.0.lock().unpoisoned();
        for known in seen.iter_mut().filter(|it| it.follows(session)) {
            (known.noted_ms, known.session) = (known.at_ms(), None);
        }
    }

    /// Returns the clients that fetched within `period`, each with the ms since its last fetch.
    pub(crate) fn within(&self, period: Duration, now_ms: i64) -> Vec<(String, IpAddr, i64)> {
        let seen = self.0.lock().unpoisoned();
        let recent = seen.iter().filter_map(|seen| {
            let ms_ago = now_ms.saturating_sub(seen.at_ms()).max(0);
            (ms_ago <= period.as_millis() as i64)
                .then(|| (seen.client_id.clone(), seen.host, ms_ago))
        });
        recent.collect()
    }

    /// The clients, for `drave group describe`.
    pub fn at(&self, now_ms: i64) -> Vec<Reader> {
        let seen = self.0.lock().unpoisoned();
        let readers = seen.iter().map(|seen| Reader {
            client_id: seen.client_id.clone(),
            host: seen.host.to_string(),
            fetched_ms_ago: now_ms.saturating_sub(seen.at_ms()).max(0),
        });
        readers.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_active_client_is_evicted() {
        let (readers, host) = (Readers::default(), IpAddr::from([10, 0, 0, 1]));
        for client in 0..PARTITION_READERS_MAX {
            readers.note(&client.to_string(), host, client as i64);
        }
        readers.note("0", host, 100);
        readers.note("new", host, 101);
        let seen = readers.at(103);
        assert_eq!(seen.len(), PARTITION_READERS_MAX);
        let ago = |client: &str| {
            let reader = seen.iter().find(|reader| reader.client_id == client);
            reader.map(|reader| reader.fetched_ms_ago)
        };
        assert_eq!((ago("0"), ago("1"), ago("new")), (Some(3), None, Some(2)));
    }
}
