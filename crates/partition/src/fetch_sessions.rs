//! Incremental fetch sessions (KIP-227): a client lists all partitions in its first fetch, and only
//! the changes in later ones.
//!
//! Owned by [`super::Partitions`]. The numbers of sessions and of their partitions are bounded. A
//! client that gets no session lists all partitions in every fetch.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use drave_base::limits::{FETCH_SESSION_PARTITIONS_MAX, FETCH_SESSIONS_MAX};
use drave_protocol::fetch::{FetchPartition, FetchRequest};
use drave_protocol::wire::TopicRef;
use drave_storage::Unpoisoned;
use kafka_protocol::ResponseError;
use uuid::Uuid;

use super::view::Offsets;

/// A session that has been idle for this long can be replaced by a new one.
const IDLE_MIN: Duration = Duration::from_secs(120);

const NO_SESSION: i32 = 0;
const EPOCH_INITIAL: i32 = 0;
const EPOCH_FINAL: i32 = -1;

/// A partition to fetch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionPartition {
    /// The topic as the request identifies it.
    pub topic: TopicRef,
    /// The partition's fetch parameters.
    pub partition: FetchPartition,
    /// Offsets in the last response of this session. The partition is left out of responses while
    /// they stay the same and there are no records.
    pub last_sent: Option<Offsets>,
}

/// The partitions of one request, as Kafka's `FetchContext`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchContext {
    /// 0 without a session.
    pub session_id: i32,
    /// The partitions to read, including those that an incremental request omits.
    pub partitions: Vec<SessionPartition>,
    /// Where to begin reading, so that no partition starves.
    pub first: usize,
    /// Epoch of the request within its session.
    epoch: i32,
}

struct Session {
    /// Epoch expected of the next request.
    epoch: i32,
    used: Instant,
    partitions: Vec<SessionPartition>,
    places: HashMap<(TopicRef, i32), usize>,
    first: usize,
}

impl Session {
    fn new() -> Session {
        Session {
            epoch: EPOCH_INITIAL + 1,
            used: Instant::now(),
            partitions: Vec::new(),
            places: HashMap::new(),
            first: 0,
        }
    }

    fn update(&mut self, request: &FetchRequest) {
        for mut partition in all_of(request) {
            let key = (partition.topic.clone(), partition.partition.index);
            match self.places.get(&key) {
                Some(place) => self.partitions[*place].partition = partition.partition,
                None => {
                    partition.topic = partition.topic.without_frame();
                    let key = (partition.topic.clone(), partition.partition.index);
                    self.places.insert(key, self.partitions.len());
                    self.partitions.push(partition);
                }
            }
        }
        let forgotten: Vec<(TopicRef, i32)> = request
            .forgotten_topics
            .iter()
            .flat_map(|gone| {
                gone.partitions
                    .iter()
                    .map(|index| (gone.topic.clone(), *index))
            })
            .filter(|key| self.places.contains_key(key))
            .collect();
        if forgotten.is_empty() {
            return;
        }
        for key in &forgotten {
            self.places.remove(key);
        }
        let places = &self.places;
        self.partitions.retain(|partition| {
            places.contains_key(&(partition.topic.clone(), partition.partition.index))
        });
        for (place, partition) in self.partitions.iter().enumerate() {
            self.places
                .insert((partition.topic.clone(), partition.partition.index), place);
        }
        self.first = 0;
    }

    fn context(&self, session_id: i32, epoch: i32) -> FetchContext {
        FetchContext {
            session_id,
            partitions: self.partitions.clone(),
            first: self.first,
            epoch,
        }
    }
}

fn all_of(request: &FetchRequest) -> impl Iterator<Item = SessionPartition> + '_ {
    request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| SessionPartition {
            topic: topic.topic.clone(),
            partition: partition.clone(),
            last_sent: None,
        })
    })
}

/// The sessions of all clients of this broker.
#[derive(Default)]
pub struct FetchSessions(Mutex<HashMap<i32, Session>>);

impl FetchSessions {
    fn lock(&self) -> MutexGuard<'_, HashMap<i32, Session>> {
        self.0.lock().unpoisoned()
    }

    /// Returns the partitions that `request` reads, according to its session.
    pub fn open(&self, request: &FetchRequest) -> Result<FetchContext, ResponseError> {
        let mut sessions = self.lock();
        if matches!(request.session_epoch, EPOCH_INITIAL | EPOCH_FINAL) {
            sessions.remove(&request.session_id);
            let partitions: Vec<SessionPartition> = all_of(request).collect();
            let wants_session = request.session_epoch == EPOCH_INITIAL && !partitions.is_empty();
            if !wants_session || !make_room(&mut sessions, partitions.len()) {
                let session_id = NO_SESSION;
                return Ok(FetchContext {
                    session_id,
                    partitions,
                    first: 0,
                    epoch: EPOCH_FINAL,
                });
            }
            let session_id = unused_id(&sessions);
            let mut session = Session::new();
            session.update(request);
            let context = session.context(session_id, EPOCH_INITIAL);
            sessions.insert(session_id, session);
            return Ok(context);
        }
        let held: usize = sessions
            .values()
            .map(|session| session.partitions.len())
            .sum();
        let session = sessions
            .get_mut(&request.session_id)
            .ok_or(ResponseError::FetchSessionIdNotFound)?;
        if session.epoch != request.session_epoch {
            return Err(ResponseError::InvalidFetchSessionEpoch);
        }
        if by_id(session.partitions.iter().map(|partition| &partition.topic))
            .zip(by_id(request.topics.iter().map(|topic| &topic.topic)))
            .is_some_and(|(before, now)| before != now)
        {
            return Err(ResponseError::FetchSessionTopicIdError);
        }
        let added: usize = request
            .topics
            .iter()
            .map(|topic| topic.partitions.len())
            .sum();
        if held + added > FETCH_SESSION_PARTITIONS_MAX {
            sessions.remove(&request.session_id);
            return Err(ResponseError::FetchSessionIdNotFound);
        }
        session.update(request);
        session.used = Instant::now();
        session.epoch = if session.epoch == i32::MAX {
            1
        } else {
            session.epoch + 1
        };
        Ok(session.context(request.session_id, request.session_epoch))
    }

    /// Stores the offsets that a response has of the partitions at these places, and where the next
    /// request begins reading.
    pub fn record_response(
        &self,
        context: &FetchContext,
        sent: &[(usize, Option<Offsets>)],
        first: usize,
    ) {
        if context.session_id == NO_SESSION {
            return;
        }
        let mut sessions = self.lock();
        let Some(session) = sessions.get_mut(&context.session_id) else {
            return;
        };
        let next = if context.epoch == i32::MAX {
            1
        } else {
            context.epoch + 1
        };
        if session.epoch != next || session.partitions.len() != context.partitions.len() {
            return;
        }
        for (place, last_sent) in sent {
            session.partitions[*place].last_sent = *last_sent;
        }
        session.first = first;
    }

    /// The session that a response without partitions names. A new one ends: its client will name all partitions again.
    pub fn skip_response(&self, context: &FetchContext) -> i32 {
        if context.epoch == EPOCH_INITIAL {
            self.lock().remove(&context.session_id);
            return NO_SESSION;
        }
        context.session_id
    }

    /// Number of cached sessions.
    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.lock().len()
    }

    /// Whether no session is cached.
    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }
}

/// Whether the first topic is named by id; `None` without topics.
fn by_id<'a>(mut topics: impl Iterator<Item = &'a TopicRef>) -> Option<bool> {
    topics.next().map(|topic| matches!(topic, TopicRef::Id(_)))
}

fn make_room(sessions: &mut HashMap<i32, Session>, partitions: usize) -> bool {
    let held: usize = sessions
        .values()
        .map(|session| session.partitions.len())
        .sum();
    if sessions.len() < FETCH_SESSIONS_MAX && held + partitions <= FETCH_SESSION_PARTITIONS_MAX {
        return true;
    }
    let oldest = sessions.iter().min_by_key(|(_, session)| session.used);
    match oldest.map(|(id, session)| (*id, session.used.elapsed(), session.partitions.len())) {
        Some((id, idle, freed)) if idle >= IDLE_MIN => {
            sessions.remove(&id);
            held - freed + partitions <= FETCH_SESSION_PARTITIONS_MAX
        }
        _ => false,
    }
}

fn unused_id(sessions: &HashMap<i32, Session>) -> i32 {
    loop {
        let id = (Uuid::new_v4().as_u128() & i32::MAX as u128) as i32;
        if id != NO_SESSION && !sessions.contains_key(&id) {
            return id;
        }
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::protocol::StrBytes;

    use super::*;
    use drave_protocol::fetch::{FetchTopic, ForgottenTopic};

    fn name(name: &str) -> TopicRef {
        TopicRef::Name(StrBytes::from_string(name.to_owned()))
    }

    fn request(session_id: i32, session_epoch: i32, read: &[(&str, i32, i64)]) -> FetchRequest {
        let topic = |(topic, index, fetch_offset): &(&str, i32, i64)| FetchTopic {
            topic: name(topic),
            partitions: vec![FetchPartition {
                index: *index,
                current_leader_epoch: -1,
                fetch_offset: *fetch_offset,
                last_fetched_epoch: -1,
                log_start_offset: -1,
                max_bytes: 1000,
            }],
        };
        FetchRequest {
            replica_id: -1,
            max_wait_ms: 0,
            min_bytes: 1,
            max_bytes: 1000,
            read_committed: false,
            session_id,
            session_epoch,
            topics: read.iter().map(topic).collect(),
            forgotten_topics: Vec::new(),
            rack_id: StrBytes::default(),
        }
    }

    fn read(context: &FetchContext) -> Vec<(TopicRef, i32, i64)> {
        let partitions = context.partitions.iter();
        partitions
            .map(|a| (a.topic.clone(), a.partition.index, a.partition.fetch_offset))
            .collect()
    }

    #[test]
    fn a_session_remembers_partitions_that_are_not_named_again() {
        let sessions = FetchSessions::default();
        let opened = sessions
            .open(&request(0, 0, &[("a", 0, 5), ("b", 1, 6)]))
            .expect("opened");
        assert_ne!(opened.session_id, 0);
        let next = request(opened.session_id, 1, &[("b", 1, 9), ("c", 0, 1)]);
        let next = sessions.open(&next).expect("in session");
        assert_eq!(
            read(&next),
            [(name("a"), 0, 5), (name("b"), 1, 9), (name("c"), 0, 1)]
        );
        let mut last = request(opened.session_id, 2, &[]);
        last.forgotten_topics = vec![ForgottenTopic {
            topic: name("a"),
            partitions: vec![0],
        }];
        let last = sessions.open(&last).expect("in session");
        assert_eq!(read(&last), [(name("b"), 1, 9), (name("c"), 0, 1)]);
    }

    #[test]
    fn a_session_keeps_no_slice_of_the_request() {
        let sessions = FetchSessions::default();
        let request = request(0, 0, &[("a", 0, 5)]);
        let opened = sessions.open(&request).expect("opened");
        let at = |topic: &TopicRef| match topic {
            TopicRef::Name(name) => name.as_ptr(),
            TopicRef::Id(_) => panic!("requested by name"),
        };
        assert_ne!(
            at(&opened.partitions[0].topic),
            at(&request.topics[0].topic)
        );
    }

    #[test]
    fn sent_offsets_are_remembered_and_an_old_epoch_is_refused() {
        let sessions = FetchSessions::default();
        let opened = sessions
            .open(&request(0, 0, &[("a", 0, 5)]))
            .expect("opened");
        let sent = Offsets {
            log_start_offset: 0,
            last_stable_offset: 6,
            high_watermark: 7,
        };
        sessions.record_response(&opened, &[(0, Some(sent))], 0);
        let next = request(opened.session_id, 1, &[]);
        assert_eq!(
            sessions.open(&next).expect("in session").partitions[0].last_sent,
            Some(sent)
        );
        assert_eq!(
            sessions.open(&next),
            Err(ResponseError::InvalidFetchSessionEpoch)
        );
        let unknown = request(opened.session_id ^ 1, 1, &[]);
        assert_eq!(
            sessions.open(&unknown),
            Err(ResponseError::FetchSessionIdNotFound)
        );
    }

    #[test]
    fn the_final_epoch_ends_a_session_and_reads_what_it_says() {
        let sessions = FetchSessions::default();
        let opened = sessions
            .open(&request(0, 0, &[("a", 0, 5)]))
            .expect("opened");
        let last = request(opened.session_id, -1, &[("a", 0, 6)]);
        let last = sessions.open(&last).expect("sessionless");
        assert_eq!((last.session_id, read(&last)), (0, vec![(name("a"), 0, 6)]));
        assert!(sessions.is_empty());
    }

    #[test]
    fn topics_are_named_one_way_within_a_session() {
        let sessions = FetchSessions::default();
        let opened = sessions
            .open(&request(0, 0, &[("a", 0, 5)]))
            .expect("opened");
        let mut next = request(opened.session_id, 1, &[("a", 0, 6)]);
        next.topics[0].topic = TopicRef::Id(Uuid::from_u128(1));
        assert_eq!(
            sessions.open(&next),
            Err(ResponseError::FetchSessionTopicIdError)
        );
    }

    #[test]
    fn a_client_without_room_for_a_session_is_served_without_one() {
        let sessions = FetchSessions::default();
        for _ in 0..FETCH_SESSIONS_MAX {
            assert_ne!(
                sessions
                    .open(&request(0, 0, &[("a", 0, 5)]))
                    .expect("opened")
                    .session_id,
                0
            );
        }
        let refused = sessions
            .open(&request(0, 0, &[("a", 0, 5)]))
            .expect("served");
        assert_eq!((refused.session_id, refused.partitions.len()), (0, 1));
        assert_eq!(sessions.len(), FETCH_SESSIONS_MAX);
    }
}
