//! Aggregates repeated audit events. Pure.
//!
//! The first occurrence is recorded immediately. Further occurrences within [`SUM_MS`] are recorded
//! as one count.

use std::collections::HashMap;

use super::event::{Event, Repeated, time};

/// The interval over which identical events are aggregated.
const SUM_MS: i64 = 60_000;
/// Maximum number of distinct authentication events tracked per interval.
const LOGINS_MAX: usize = 4_096;
/// Maximum distinct failures or denials per interval. It is low because any client can vary names.
const REFUSALS_MAX: usize = 500;

/// The number of occurrences of an event since `since_ms`.
#[derive(Debug)]
struct Sum {
    since_ms: i64,
    /// Excludes the occurrences that are already recorded.
    count: u64,
}

/// The aggregated events of one type.
#[derive(Debug)]
struct Kind {
    name: &'static str,
    known_max: usize,
    known: HashMap<Repeated, Sum>,
    /// The count of events that did not fit in `known`.
    others: Option<Sum>,
}

impl Kind {
    fn new(name: &'static str, known_max: usize) -> Kind {
        Kind {
            name,
            known_max,
            known: HashMap::new(),
            others: None,
        }
    }
}

/// The aggregation state of all event types.
#[derive(Debug)]
pub(super) struct Repeats {
    logins: Kind,
    logins_refused: Kind,
    denials: Kind,
    peers: Kind,
}

impl Default for Repeats {
    fn default() -> Repeats {
        Repeats {
            logins: Kind::new("login", LOGINS_MAX),
            logins_refused: Kind::new("login_refused", REFUSALS_MAX),
            denials: Kind::new("denied", REFUSALS_MAX),
            peers: Kind::new("peer_refused", REFUSALS_MAX),
        }
    }
}

impl Repeats {
    /// Counts an event. Returns the event if it must be recorded now.
    pub(super) fn note(&mut self, event: Repeated, now_ms: i64) -> Option<Event> {
        let kind = match &event {
            Repeated::Login { .. } => &mut self.logins,
            Repeated::LoginRefused { .. } => &mut self.logins_refused,
            Repeated::Denied { .. } => &mut self.denials,
            Repeated::PeerRefused { .. } => &mut self.peers,
        };
        let sum = Sum {
            since_ms: now_ms,
            count: 0,
        };
        if let Some(sum) = kind.known.get_mut(&event) {
            sum.count += 1;
            return None;
        }
        if kind.known.len() >= kind.known_max {
            kind.others.get_or_insert(sum).count += 1;
            return None;
        }
        kind.known.insert(event.clone(), sum);
        Some(Event::Repeated {
            first: event,
            count: None,
            since: None,
        })
    }

    /// Returns the summaries that are due, and forgets events that have not recurred.
    pub(super) fn due(&mut self, now_ms: i64) -> Vec<Event> {
        self.sums(|sum| now_ms - sum.since_ms >= SUM_MS, now_ms)
    }

    /// Returns all summaries, for shutdown.
    pub(super) fn all(&mut self, now_ms: i64) -> Vec<Event> {
        self.sums(|_| true, now_ms)
    }

    fn sums(&mut self, is_due: impl Fn(&Sum) -> bool, now_ms: i64) -> Vec<Event> {
        let mut due = Vec::new();
        let kinds = [
            &mut self.logins,
            &mut self.logins_refused,
            &mut self.denials,
            &mut self.peers,
        ];
        for kind in kinds {
            kind.known.retain(|event, sum| {
                if !is_due(sum) {
                    return true;
                }
                if sum.count == 0 {
                    return false;
                }
                due.push(Event::Repeated {
                    first: event.clone(),
                    count: Some(sum.count),
                    since: Some(time(sum.since_ms)),
                });
                *sum = Sum {
                    since_ms: now_ms,
                    count: 0,
                };
                true
            });
            if let Some(others) = kind.others.take_if(|sum| is_due(sum)) {
                due.push(Event::Others {
                    kind: kind.name,
                    count: others.count,
                });
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(client: [u8; 4]) -> Repeated {
        Repeated::PeerRefused {
            client: client.into(),
            reason: "no certificate".to_owned(),
        }
    }

    #[test]
    fn the_first_event_is_recorded_immediately_and_repeats_are_aggregated() {
        let mut repeats = Repeats::default();
        assert!(repeats.note(refused([1; 4]), 0).is_some());
        for _ in 0..1_000 {
            assert_eq!(repeats.note(refused([1; 4]), 5), None);
        }
        assert_eq!(repeats.due(SUM_MS - 1), []);
        let [Event::Repeated { count, .. }] = &repeats.due(SUM_MS)[..] else {
            panic!("one summary");
        };
        assert_eq!(*count, Some(1_000));
        assert_eq!(repeats.due(2 * SUM_MS), [], "the event has not recurred");
        assert!(repeats.note(refused([1; 4]), 2 * SUM_MS).is_some());
    }

    #[test]
    fn a_flood_of_distinct_events_is_bounded_and_fully_counted() {
        let mut repeats = Repeats::default();
        let (mut recorded, mut counted) = (0, 0);
        let floods = 3;
        for round in 0..floods {
            let now_ms = round * SUM_MS;
            for at in 0..10_000_u32 {
                let new = repeats.note(refused(at.to_be_bytes()), now_ms + 1);
                recorded += u64::from(new.is_some());
            }
            assert!(repeats.peers.known.len() <= REFUSALS_MAX);
            for event in repeats.due(now_ms + SUM_MS + 1) {
                match event {
                    Event::Others { count, .. } => counted += count,
                    Event::Repeated { count, .. } => counted += count.unwrap(),
                    other => panic!("{other:?}"),
                }
            }
        }
        for event in repeats.all(i64::MAX) {
            match event {
                Event::Others { count, .. } => counted += count,
                Event::Repeated { count, .. } => counted += count.unwrap(),
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(recorded + counted, 10_000 * floods as u64);
        assert!(recorded <= (REFUSALS_MAX * floods as usize) as u64);
    }
}
