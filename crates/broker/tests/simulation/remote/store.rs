//! An object store in memory, with faults. A call can also trigger a fault of its broker.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use drave_object_store::{Backend, Call, Listed, StoreError};
use drave_partition::tiers::chain::ObjectId;
use drave_remote::format::{CATALOG_FOLDER, DATA_FOLDER, Key};
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use tokio::time::sleep;
use tracing::{debug, info};

use crate::nodes::Nodes;
use crate::trace::now_ms;

/// The bucket of the first cluster. Only its calls trigger faults.
pub(super) const ORIGINAL: &str = "file:///simulated/original";
/// The bucket of a restored cluster that does not adopt the original.
pub(super) const SEPARATE: &str = "file:///simulated/separate";
/// The driver injects the fault of a trigger within this time.
pub(super) const STEP_MS: u64 = 10;
const SLOW_MS: u64 = 30_000;
/// The upload time of an object on a congested link, which exceeds one backup round.
const CONGESTED_MS: u64 = 1_200;
const STALE_MS_MAX: u64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Method {
    Put,
    /// The HEAD that follows a PUT.
    Verify,
    Head,
    Get,
    Delete,
    List,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Moment {
    BeforeEffect,
    BeforeResponse,
    /// The broker runs for a few more milliseconds, in which it may send a proposal.
    AfterResponse,
}

/// A moment in a call whose key has this prefix.
pub(super) type Step = (Method, &'static str, Moment);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// The call fails and has no effect.
    Unavailable,
    /// The call takes 30 s to take effect and respond.
    Slow,
    /// The call takes effect, but returns an error.
    LostResponse,
    /// The call times out, and a write takes effect later.
    Late,
    /// A download, or the upload of a data object, is truncated.
    ShortBody,
    /// A download has a flipped bit, or the bytes of another range.
    WrongBody,
    /// A listing shows an earlier state.
    StaleListing,
}

pub(super) const FAULTS: [Fault; 7] = [
    Fault::StaleListing,
    Fault::ShortBody,
    Fault::WrongBody,
    Fault::LostResponse,
    Fault::Unavailable,
    Fault::Late,
    Fault::Slow,
];

/// Determines which calls to the object store fail.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Health {
    #[default]
    Healthy,
    /// On average, 1 in N calls has a random fault.
    Flaky(u64),
    /// Data objects are uploaded one at a time, starting at the given time.
    Congested(u64),
    /// Injects the fault into every call whose key has this prefix.
    Failing(&'static str, Fault),
}

/// A fault that delays the response to one upload's size check. All other uploads fail while the
/// response is held.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Hold {
    #[default]
    Off,
    Next,
    Held(usize, ObjectId),
}

#[derive(Default)]
pub(super) struct Bucket {
    pub(super) objects: BTreeMap<String, Bytes>,
    /// The time range during which each key existed.
    pub(super) lifetimes: BTreeMap<String, Range<u64>>,
    /// Listings show the state at this time.
    pub(super) listed_at_ms: Option<u64>,
    pub(super) is_read_only: bool,
}

struct Write {
    url: String,
    key: String,
    /// `None` deletes the object.
    content: Option<Bytes>,
}

#[derive(Default)]
pub(super) struct State {
    /// The buckets by URL.
    pub(super) buckets: BTreeMap<String, Bucket>,
    /// The data objects of all buckets.
    pub(super) data: BTreeMap<ObjectId, Bytes>,
    pub(super) health: Health,
    pub(super) hold: Hold,
    /// The steps that have yet to trigger a fault of a broker.
    pub(super) armed: Vec<Step>,
    /// The nodes whose calls have reached an armed step.
    pub(super) triggered: Vec<usize>,
    pub(super) calls: u64,
    /// The calls for data objects, except for listings.
    pub(super) data_calls: u64,
    /// How often each fault has had an effect.
    pub(super) injected: BTreeMap<Fault, u64>,
    /// The keys that were written by a PUT and not yet verified by a HEAD.
    unverified: BTreeSet<String>,
    delayed: Vec<(u64, Write)>,
}

impl State {
    pub(super) fn bucket(&mut self, url: &str) -> &mut Bucket {
        self.buckets.entry(url.to_owned()).or_default()
    }

    pub(super) fn check_all_triggered(&self) -> anyhow::Result<()> {
        anyhow::ensure!(self.armed.is_empty(), "no call reaches {:?}", self.armed);
        Ok(())
    }

    /// Applies the delayed writes that are due at `now_ms`.
    pub(super) fn apply_delayed(&mut self, now_ms: u64) {
        while let Some(due) = self.delayed.iter().position(|it| it.0 <= now_ms) {
            let (_, write) = self.delayed.remove(due);
            info!(target: "simulation", key = write.key, "late write");
            self.apply(write);
        }
    }

    /// Deletes an object from outside the cluster.
    pub(super) fn lose(&mut self, object: ObjectId) {
        self.apply(Write {
            url: ORIGINAL.to_owned(),
            key: Key::Data(object).to_string(),
            content: None,
        });
    }

    fn apply(&mut self, Write { url, key, content }: Write) {
        if let Some(Key::Data(id)) = Key::parse(&key) {
            match &content {
                Some(bytes) => self.data.insert(id, bytes.clone()),
                None => self.data.remove(&id),
            };
        }
        let bucket = self.bucket(&url);
        if let Some(bytes) = content {
            let is_new = bucket
                .lifetimes
                .insert(key.clone(), now_ms()..u64::MAX)
                .is_none();
            assert!(is_new || Key::parse(&key).is_none(), "{key} is overwritten");
            bucket.objects.insert(key, bytes);
        } else if bucket.objects.remove(&key).is_some() {
            bucket.lifetimes.get_mut(&key).unwrap().end = now_ms();
        }
    }
}

/// One broker's connection to a bucket.
pub(super) struct Connection {
    pub(super) state: Arc<Mutex<State>>,
    pub(super) nodes: Arc<Nodes>,
    pub(super) node: usize,
    pub(super) url: String,
    pub(super) timeout_ms: u64,
}

impl Connection {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn choose_fault(&self, method: Method, key: &str) -> Option<Fault> {
        let mut state = self.state();
        let is_data = key.starts_with(DATA_FOLDER) && method != Method::List;
        let is_upload = is_data && method == Method::Put;
        state.calls += 1;
        state.data_calls += u64::from(is_data);
        let fault = match state.health {
            _ if is_upload && matches!(state.hold, Hold::Held(..)) => Fault::Unavailable,
            Health::Failing(prefix, fault) if key.starts_with(prefix) => fault,
            Health::Flaky(one_in) if self.nodes.random(0..one_in) == 0 => {
                FAULTS[self.nodes.random(0..FAULTS.len() as u64) as usize]
            }
            Health::Flaky(_) if self.nodes.random(0..4) == 0 => Fault::StaleListing,
            _ => return None,
        };
        let applies = match fault {
            Fault::Unavailable | Fault::Slow => true,
            Fault::LostResponse | Fault::Late => matches!(method, Method::Put | Method::Delete),
            Fault::ShortBody => is_upload || method == Method::Get,
            Fault::WrongBody => method == Method::Get,
            Fault::StaleListing => method == Method::List,
        };
        applies.then(|| {
            *state.injected.entry(fault).or_default() += 1;
            fault
        })
    }

    /// Returns the time for which an upload waits for the link.
    fn queue_upload(&self) -> Duration {
        let Health::Congested(free_ms) = &mut self.state().health else {
            return Duration::ZERO;
        };
        *free_ms = now_ms().max(*free_ms) + CONGESTED_MS;
        Duration::from_millis(*free_ms - now_ms())
    }

    /// Returns whether the driver is about to inject a fault.
    fn trigger(&self, method: Method, key: &str, moment: Moment) -> bool {
        let mut state = self.state();
        let is_ready = self.url == ORIGINAL;
        let found = state
            .armed
            .iter()
            .position(|it| is_ready && (it.0, it.2) == (method, moment) && key.starts_with(it.1));
        if let Some(index) = found {
            let step = state.armed.remove(index);
            info!(target: "simulation", node = self.node, ?step, "triggered");
            state.triggered.push(self.node);
        }
        found.is_some()
    }

    async fn call<T>(
        &self,
        method: Method,
        key: &str,
        effect: impl FnOnce(Option<Fault>) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let fault = self.choose_fault(method, key);
        debug!(target: "simulation::store", node = self.node, url = self.url, ?method, key, ?fault, "call");
        let latency = |moment| {
            let is_triggered = self.trigger(method, key, moment);
            let ms_min = u64::from(is_triggered) * (STEP_MS + 1);
            sleep(
                self.nodes
                    .random_ms(ms_min, ms_min + self.nodes.shape.latency_ms),
            )
        };
        if method == Method::Put && key.starts_with(DATA_FOLDER) {
            sleep(self.queue_upload()).await;
        }
        latency(Moment::BeforeEffect).await;
        if fault == Some(Fault::Unavailable) {
            return Err(StoreError::Unavailable("503 Slow Down".to_owned()));
        }
        let outcome = effect(fault);
        latency(Moment::BeforeResponse).await;
        match fault {
            Some(Fault::Slow) => sleep(Duration::from_millis(SLOW_MS)).await,
            Some(Fault::Late) => std::future::pending().await,
            Some(Fault::LostResponse) => {
                return Err(StoreError::Unavailable("connection reset".to_owned()));
            }
            _ => {}
        }
        self.trigger(method, key, Moment::AfterResponse);
        outcome
    }

    async fn write(
        &self,
        method: Method,
        key: &str,
        mut content: Option<Bytes>,
    ) -> Result<(), StoreError> {
        let is_read_only = self.state().bucket(&self.url).is_read_only;
        assert!(
            !is_read_only,
            "{method:?} of {key} in a bucket that was not adopted"
        );
        self.call(method, key, |fault| {
            if let (Some(Fault::ShortBody), Some(bytes)) = (fault, &mut content) {
                bytes.truncate(bytes.len() / 2);
            }
            let write = Write {
                url: self.url.clone(),
                key: key.to_owned(),
                content,
            };
            let late_ms = self.timeout_ms + self.nodes.random(0..5_000);
            match fault {
                Some(Fault::Slow) => self.state().delayed.push((now_ms() + SLOW_MS, write)),
                Some(Fault::Late) => self.state().delayed.push((now_ms() + late_ms, write)),
                _ => self.state().apply(write),
            }
            Ok(())
        })
        .await
    }

    fn object(&self, key: &str) -> Result<Bytes, StoreError> {
        let object = self.state().bucket(&self.url).objects.get(key).cloned();
        object.ok_or_else(|| StoreError::NotFound(key.to_owned()))
    }

    async fn read(&self, key: &str, range: Option<Range<usize>>) -> Result<Bytes, StoreError> {
        self.call(Method::Get, key, |fault| {
            let object = self.object(key)?;
            let body = object.get(range.unwrap_or(0..object.len()));
            let mut body = body
                .ok_or_else(|| StoreError::WrongSize(key.to_owned()))?
                .to_vec();
            let position = self.nodes.random(0..body.len() as u64) as usize;
            match fault {
                Some(Fault::ShortBody) => body.truncate(position),
                Some(Fault::WrongBody)
                    if body.len() < object.len() && position.is_multiple_of(2) =>
                {
                    body = object[..body.len()].to_vec()
                }
                Some(Fault::WrongBody) => body[position] ^= 1,
                _ => {}
            }
            Ok(body.into())
        })
        .await
    }
}

impl Backend for Connection {
    fn put<'a>(&'a self, key: &'a str, parts: Vec<Bytes>, crc: Option<u32>) -> Call<'a, ()> {
        assert!(
            crc.is_none_or(|it| it == crc_fast::crc32_iscsi(&parts.concat())),
            "{key} has a wrong checksum"
        );
        self.state().unverified.insert(key.to_owned());
        self.write(Method::Put, key, Some(parts.concat().into()))
            .boxed()
    }

    fn get<'a>(&'a self, key: &'a str, _: usize) -> Call<'a, Bytes> {
        self.read(key, None).boxed()
    }

    fn get_range<'a>(&'a self, key: &'a str, range: Range<u64>) -> Call<'a, Bytes> {
        self.read(key, Some(range.start as usize..range.end as usize))
            .boxed()
    }

    fn size<'a>(&'a self, key: &'a str) -> Call<'a, u64> {
        Box::pin(async move {
            let method = if self.state().unverified.remove(key) {
                Method::Verify
            } else {
                Method::Head
            };
            let object = self.call(method, key, |_| self.object(key)).await?;
            let hold = self.state().hold;
            if let (Hold::Next, Method::Verify, Some(Key::Data(id))) =
                (hold, method, Key::parse(key))
            {
                self.state().hold = Hold::Held(self.node, id);
                while self.state().hold != Hold::Off {
                    sleep(Duration::from_millis(STEP_MS)).await;
                }
            }
            Ok(object.len() as u64)
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> Call<'a, ()> {
        self.write(Method::Delete, key, None).boxed()
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxStream<'a, Result<Listed, StoreError>> {
        let listing = self.call(Method::List, folder, move |fault| {
            let mut state = self.state();
            let bucket = state.bucket(&self.url);
            let age_ms = fault.map_or(0, |_| self.nodes.random(0..STALE_MS_MAX));
            let at_ms = bucket
                .listed_at_ms
                .unwrap_or(now_ms().saturating_sub(age_ms));
            let keys = bucket
                .lifetimes
                .iter()
                .filter(|(key, it)| it.contains(&at_ms) && key.starts_with(folder));
            let listed = keys.rev().map(|(key, _)| {
                Ok(Listed {
                    key: key.clone(),
                    bytes: bucket.objects.get(key).map_or(1, |it| it.len() as u64),
                })
            });
            Ok(listed.collect())
        });
        stream::once(listing)
            .flat_map(|it| stream::iter(it.unwrap_or_else(|error| vec![Err(error)])))
            .boxed()
    }
}

impl Bucket {
    /// The keys of the catalogs, oldest first.
    pub(super) fn catalog_keys(&self) -> Vec<&String> {
        self.objects
            .keys()
            .take_while(|it| it.starts_with(CATALOG_FOLDER))
            .collect()
    }
}
