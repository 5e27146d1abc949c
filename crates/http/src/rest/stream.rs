//! `POST /v3/clusters/C/topics/T/records`: a stream of records, and a stream of their reports.
//!
//! A stream can last for days, so each of its records is authenticated, authorized and throttled
//! like a request. A task reads the body whether or not the client reads the response. The stream
//! waits where a request would be refused, and never continues after a record that has timed out.

use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use axum::body::{Body, HttpBody};
use axum::http::HeaderMap;
use axum::response::Response;
use bytes::Bytes;
use drave_base::json_splitter::Splitter;
use drave_storage::Unpoisoned;
use futures_util::stream::unfold;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::batcher::{DELIVERY_TIMEOUT, Gap};
use super::delivery::POLL;
use super::error::{Error, JSON, Result, code, respond, to_json};
use super::json_text::next_object;
use super::outcome::Outcome;
use super::session::{Rest, Session};
use super::unsent_reports::UnsentReports;
use super::v3::{Submitted, admit, prepare, report};
use crate::api_listener::{BodyError, Charge, Decoder, Exchange, Slot, discard};
use crate::http_server::connection::Client;
use crate::limits::{
    API_SMALL_BODY_BYTES_MAX, REST_REQUEST_BYTES_MAX, REST_SKIPPED_BYTES_MAX,
    REST_STREAM_BYTES_MAX, REST_STREAM_RECORDS_MAX, REST_UNSENT_BYTES_MAX,
};

/// How long a stream relies on the verification of a token, which is expensive.
const PROVEN_FOR: Duration = Duration::from_secs(1);
/// How long a stream waits at the limit of unsent reports for its client to read.
const UNSENT_TIMEOUT: Duration = Duration::from_secs(10);
/// A stopping broker ends a stream whose client sends nothing for this long.
const PAUSE: Duration = Duration::from_secs(3);
/// How long the head of the response to a chunked body waits for the first written record.
const HEAD_DELAY: Duration = Duration::from_millis(500);
/// How long a stopping broker continues to read a stream.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// What the task of a stream shares with the response.
struct Progress {
    state: Mutex<State>,
    /// Wakes the response.
    changed: Notify,
    slot: Arc<Slot>,
}

struct State {
    unsent: UnsentReports,
    charge: Charge,
    outcome: Outcome,
    /// Whether the stream is unable to continue until the client reads reports.
    needs_reader: bool,
    is_reading: bool,
    is_finished: bool,
}

impl Progress {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.lock());
        self.changed.notify_one();
    }

    /// Charges the unsent reports. Returns `false` if they exceed a limit.
    fn has_room(&self) -> bool {
        let mut state = self.lock();
        let bytes = state.unsent.bytes();
        bytes <= REST_UNSENT_BYTES_MAX && state.charge.resize(bytes)
    }

    /// Waits until the response can begin, and returns the failure of a finished stream. An earlier
    /// status cannot cover all records, and nginx stops sending a body when it sees the response.
    /// The response therefore begins as late as the client allows.
    async fn head(&self, is_chunked: bool) -> Option<Error> {
        let begun = Instant::now();
        loop {
            {
                let state = self.lock();
                if state.is_finished {
                    return state.outcome.failure();
                }
                let is_due = state.outcome.written > 0 || begun.elapsed() >= HEAD_DELAY;
                let is_awaited = state.needs_reader || (is_chunked && is_due);
                if state.is_reading && is_awaited && state.unsent.bytes() > 0 {
                    return None;
                }
            }
            timeout(HEAD_DELAY, self.changed.notified()).await.ok();
        }
    }

    async fn next_report(&self) -> Option<Bytes> {
        loop {
            {
                let mut state = self.lock();
                let report = state.unsent.pop();
                if report.is_some() || state.is_finished {
                    self.slot.note_activity();
                    return report;
                }
                state.charge.resize(0);
            }
            self.changed.notified().await;
        }
    }
}

/// Reads and queues the records of a stream.
struct Source {
    rest: Arc<Rest>,
    progress: Arc<Progress>,
    slot: Arc<Slot>,
    client: Client,
    headers: HeaderMap,
    topic: String,
    body: Body,
    decoder: Decoder,
    splitter: Splitter,
    /// The memory of a large record in `splitter`, and its size.
    charge: Option<(Charge, usize)>,
    /// One permit for each byte that may still be queued.
    window: Arc<Semaphore>,
    /// The session of a token or a certificate, and when it was opened.
    proven: Option<(Session, Instant)>,
    gap: Gap,
}

/// A record of a stream, or an error. The permit is its part of [`Source::window`].
type Item = (Result<Submitted>, Option<OwnedSemaphorePermit>);

impl Source {
    /// Returns the next record's JSON, or `None` at the end of the body. The inner error is that of
    /// one record. The outer error ends the stream.
    async fn read(&mut self) -> Result<Option<Result<Bytes>>> {
        self.slot.touch();
        loop {
            let object = next_object(&mut self.splitter)?;
            let bytes = object
                .as_ref()
                .map_or(self.splitter.buffered().len(), Bytes::len);
            if bytes > REST_REQUEST_BYTES_MAX {
                self.charge = None;
                if object.is_none() {
                    self.skip_record().await?;
                }
                self.splitter.shrink();
                let error = BodyError::TooLarge(REST_REQUEST_BYTES_MAX);
                return Ok(Some(Err(error.into())));
            }
            if let Some(object) = object {
                let Some((charge, _)) = self.charge.take() else {
                    return Ok(Some(Ok(object)));
                };
                self.splitter.shrink();
                return Ok(Some(Ok(charge.attach(object))));
            }
            if bytes > (self.charge.as_ref()).map_or(API_SMALL_BODY_BYTES_MAX, |it| it.1) {
                if self.charge.take().is_none() {
                    self.slot.wait_for_memory(2 * bytes).await;
                }
                // The buffer grows by doubling.
                let charge = self.slot.charge(2 * bytes).ok_or(BodyError::OutOfMemory)?;
                self.charge = Some((charge, 2 * bytes));
            }
            match self.next_chunk().await? {
                Some(chunk) => self.splitter.push(&chunk),
                None if bytes == 0 => return Ok(None),
                None => return Err(BodyError::Incomplete.into()),
            }
        }
    }

    /// Reads to the end of the current record, without keeping it.
    async fn skip_record(&mut self) -> Result<()> {
        let mut skipped = 0;
        while next_object(&mut self.splitter)?.is_none() {
            skipped += self.splitter.buffered().len();
            self.splitter.discard();
            if skipped > REST_SKIPPED_BYTES_MAX {
                return Err(BodyError::TooLarge(REST_REQUEST_BYTES_MAX).into());
            }
            let chunk = self.next_chunk().await?.ok_or(BodyError::Incomplete)?;
            self.splitter.push(&chunk);
        }
        Ok(())
    }

    async fn next_chunk(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Ok(chunk) = timeout(PAUSE, self.decoder.next(&mut self.body)).await {
                return Ok(chunk?);
            }
            if self.rest.batcher.delivery.is_stopping_for(Duration::ZERO) {
                // Nothing is left to discard, so the connection can close after the reports.
                self.body = Body::empty();
                return Err(Error::stopping());
            }
        }
    }

    async fn session(&mut self) -> Result<(Session, Instant)> {
        if let Some(proven) = self.proven.take().filter(|it| it.1.elapsed() < PROVEN_FOR) {
            return Ok(proven);
        }
        match Session::open(self.rest.clone(), &self.headers, &self.client).await {
            Ok(session) => Ok((session, Instant::now())),
            Err(refusal) if refusal.status().is_server_error() => {
                let message = "the broker cannot authenticate the stream now";
                Err(Error::new(code::UNAVAILABLE, message))
            }
            Err(refusal) => {
                let message = "the credentials of the stream are no longer valid";
                Err(Error::new(refusal.status().as_u16().into(), message))
            }
        }
    }

    /// Waits until the client has read enough reports.
    async fn wait_for_room(&mut self) -> Result<()> {
        let begun = Instant::now();
        while !self.progress.has_room() {
            if begun.elapsed() > UNSENT_TIMEOUT {
                let message = "too many reports are unread: send the rest in another request";
                return Err(Error::new(code::UNAVAILABLE, message));
            }
            sleep(POLL).await;
        }
        Ok(())
    }

    async fn submit(&mut self, session: &Session, json: Bytes) -> Result<Submitted> {
        let entry = prepare(session, &self.slot, &self.topic, json).await?;
        let (record, entry) = entry.split();
        let gap = Some(self.gap.clone());
        let pending = session.submit(&self.slot, &self.topic, vec![record], gap);
        Ok(entry.with(pending.await?.remove(0)))
    }

    /// Waits for the stream's turn, and queues a record. An error ends the stream.
    async fn queue(&mut self, json: Bytes) -> Result<Item> {
        self.slot.begin_wait();
        self.wait_for_room().await?;
        let permits = json.len().min(REST_STREAM_BYTES_MAX) as u32;
        let permit = self.window.clone().acquire_many_owned(permits).await.ok();
        let begun = Instant::now();
        loop {
            if self.gap.load(Ordering::Relaxed) {
                return Err(Error::new(
                    code::UNAVAILABLE,
                    "an earlier record has timed out",
                ));
            }
            if self.rest.batcher.delivery.is_stopping_for(STOP_TIMEOUT) {
                return Err(Error::stopping());
            }
            let (session, opened_at) = self.session().await?;
            if session.throttle().await.is_err() {
                self.slot.note_activity();
                continue;
            }
            let submitted = session.metered(self.submit(&session, json.clone())).await;
            if session.caller.is_known && session.caller.basis.is_none() {
                self.proven = Some((session, opened_at));
            }
            match submitted {
                Err(error) if error.is_retriable() && begun.elapsed() > DELIVERY_TIMEOUT => {
                    return Err(error);
                }
                Err(error) if error.is_retriable() => sleep(POLL).await,
                submitted => return Ok((submitted, permit)),
            }
        }
    }

    async fn run(mut self, first: Result<Bytes>, items: mpsc::Sender<Item>) {
        let (mut next, mut count) = (Some(first), 0u64);
        let all = async {
            while let Some(json) = next.take() {
                let item = match json {
                    Ok(json) => self.queue(json).await?,
                    Err(error) => (Err(error), None),
                };
                drop(items.send(item).await);
                count += 1;
                next = self.read().await?;
            }
            Ok::<_, Error>(())
        };
        let ended = all.await;
        self.slot.begin_wait();
        self.progress.update(|state| state.is_reading = false);
        if let Err(error) = ended {
            discard(self.body);
            let error = error.within(format_args!("the stream ends after record {count}"));
            drop(items.send((Err(error), None)).await);
        }
    }
}

async fn collect(mut items: mpsc::Receiver<Item>, to: &Progress, cluster: &str, topic: &str) {
    while let Some((submitted, _permit)) = items.recv().await {
        let result = report(submitted, cluster, topic).await;
        let json = result.as_ref().map_or_else(to_json, to_json);
        to.update(|state| {
            state.outcome.add(&result);
            state.unsent.push(&json);
            state.needs_reader |= state.unsent.bytes() > REST_UNSENT_BYTES_MAX;
        });
    }
    to.slot.touch();
    to.update(|it| it.is_finished = true);
}

pub(super) async fn produce(
    session: &Session,
    exchange: &mut Exchange,
    cluster: String,
    topic: &str,
) -> Result<Response> {
    admit(session, &exchange.head.headers, topic).await?;
    let is_chunked = exchange.body.size_hint().exact().is_none();
    let progress = Arc::new(Progress {
        state: Mutex::new(State {
            unsent: UnsentReports::default(),
            charge: exchange.slot.empty_charge(),
            outcome: Outcome::default(),
            needs_reader: false,
            is_reading: true,
            is_finished: false,
        }),
        changed: Notify::new(),
        slot: exchange.slot.clone(),
    });
    let mut source = Source {
        decoder: Decoder::of(&exchange.head.headers)?,
        rest: session.rest.clone(),
        progress: progress.clone(),
        slot: exchange.slot.clone(),
        client: exchange.client.clone(),
        headers: exchange.head.headers.clone(),
        topic: topic.to_owned(),
        body: std::mem::take(&mut exchange.body),
        splitter: Splitter::default(),
        charge: None,
        proven: None,
        window: Arc::new(Semaphore::new(REST_STREAM_BYTES_MAX)),
        gap: Arc::default(),
    };
    let empty = || Error::new(code::UNPROCESSABLE, "the request has no record");
    let first = match source.read().await.and_then(|it| it.ok_or_else(empty)) {
        Ok(first) => first,
        Err(error) => {
            exchange.body = source.body;
            return Err(error);
        }
    };
    // The task ends when the response is dropped.
    let (mut task, to, topic) = (JoinSet::new(), progress.clone(), topic.to_owned());
    task.spawn(async move {
        let (sender, items) = mpsc::channel(REST_STREAM_RECORDS_MAX);
        tokio::join!(
            source.run(first, sender),
            collect(items, &to, &cluster, &topic)
        );
    });
    let failure = progress.head(is_chunked).await;
    let reports = unfold((progress, task), |(progress, task)| async move {
        let report = progress.next_report().await?;
        Some((Ok::<_, Infallible>(report), (progress, task)))
    });
    let mut response = respond(JSON, Body::from_stream(reports));
    if let Some(failure) = failure {
        failure.set_status(&mut response);
    }
    Ok(response)
}
