//! Tracks the clients that fetch from a partition, with the time of each client's last fetch.
//! Followers report their clients to the leader.

use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use drave_base::limits::PARTITION_READERS_MAX;
use drave_protocol::readers::Reader;
use drave_storage::Unpoisoned;

/// The clients that have fetched last. Nothing of it is replicated.
#[derive(Debug, Default)]
pub struct Readers(Mutex<Vec<Seen>>);

#[derive(Debug)]
struct Seen {
    client_id: String,
    host: IpAddr,
    at_ms: i64,
}

impl Readers {
    /// Notes a Fetch request. Beyond [`PARTITION_READERS_MAX`] clients, the one that has been silent longest is forgotten.
    pub fn note(&self, client_id: &str, host: IpAddr, now_ms: i64) {
        let mut seen = self.0.lock().unpoisoned();
        let known = |known: &&mut Seen| known.host == host && known.client_id == client_id;
        if let Some(known) = seen.iter_mut().find(known) {
            known.at_ms = known.at_ms.max(now_ms);
            return;
        }
        if seen.len() >= PARTITION_READERS_MAX {
            let positions = 0..seen.len();
            if let Some(oldest) = positions.min_by_key(|position| seen[*position].at_ms) {
                seen.swap_remove(oldest);
            }
        }
        seen.push(Seen {
            client_id: client_id.to_owned(),
            host,
            at_ms: now_ms,
        });
    }

    /// The clients that have fetched within `period`, with the milliseconds since then.
    pub(crate) fn within(&self, period: Duration, now_ms: i64) -> Vec<(String, IpAddr, i64)> {
        let seen = self.0.lock().unpoisoned();
        let recent = seen.iter().filter_map(|seen| {
            let ms_ago = now_ms.saturating_sub(seen.at_ms).max(0);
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
            fetched_ms_ago: now_ms.saturating_sub(seen.at_ms).max(0),
        });
        readers.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_that_was_silent_longest_is_forgotten() {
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
