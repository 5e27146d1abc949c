//! The consumers of `drave consume`. They read either all partitions of the given topics, or the
//! partitions assigned to a group member.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use drave_client::{
    ByTopic, ClientError, Cluster, Consumer, ConsumerConfig, EARLIEST, Fetched, GroupMember,
    LATEST, available_offsets, list_offsets, list_offsets_of, list_readable_offsets,
    stable_offsets,
};
use tokio::time::{Instant, timeout};

use super::last_records::Search;
use super::{ConsumeArgs, until};
use crate::output::{commas, print_message};
use crate::start_position::StartPosition;

/// Time limit for the search for open transactions, added partitions or uncommitted records.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// The search for an uncommitted record usually ends at the first batch.
const CHECK_FETCH_BYTES: i32 = 64 << 10;
const METADATA_INTERVAL: Duration = Duration::from_secs(5);

/// The consumers of the topics, and the next offsets.
pub(super) struct TopicReader {
    cluster: Cluster,
    start: StartPosition,
    config: ConsumerConfig,
    consumers: Vec<(String, Consumer)>,
    /// Index of the consumer that is polled first. Rotates, so that a busy topic does not block
    /// the others.
    first: usize,
    /// When to look for added partitions.
    metadata_at: Instant,
    /// The start position, which is resolved before the ends. A group without `--until` or
    /// `--from -N` resolves it only if it lacks a committed offset.
    starts: ByTopic<BTreeMap<i32, i64>>,
    /// The log start offsets when the command started, which a group's offsets may precede.
    log_starts: ByTopic<BTreeMap<i32, i64>>,
    /// The number of offsets that were deleted during the command, before they were read.
    pub(super) skipped: i64,
    pub(super) ends: until::Ends,
    /// Next offset of each partition.
    pub(super) offsets: ByTopic<BTreeMap<i32, i64>>,
}

impl TopicReader {
    pub(super) fn new(args: &ConsumeArgs, cluster: &Cluster) -> TopicReader {
        let from_beginning =
            (args.from_beginning || args.until.is_some()).then_some(StartPosition::Beginning);
        TopicReader {
            cluster: cluster.clone(),
            start: args.from.or(from_beginning).unwrap_or(StartPosition::End),
            config: ConsumerConfig {
                read_committed: !args.uncommitted,
                reports_jumps: true,
                ..ConsumerConfig::default()
            },
            consumers: Vec::new(),
            first: 0,
            metadata_at: Instant::now() + METADATA_INTERVAL,
            starts: BTreeMap::new(),
            log_starts: BTreeMap::new(),
            skipped: 0,
            ends: until::Ends::default(),
            offsets: BTreeMap::new(),
        }
    }

    /// Resolves the range to read in all partitions of the topics, or only in `--partition`.
    pub(super) async fn find_range(&mut self, args: &ConsumeArgs) -> anyhow::Result<()> {
        for topic in &args.topics {
            let only = args.only_partitions();
            self.refuse_seconds(topic, only).await?;
            let offsets = self.start.offsets(&self.cluster, topic, only).await?;
            if only.is_some() && offsets.is_empty() {
                let partitions = self.cluster.leaders_with_retry(topic).await?.len();
                bail!(
                    "topic {topic} has partitions 0 to {}",
                    partitions.saturating_sub(1)
                );
            }
            self.starts.insert(topic.clone(), offsets);
        }
        self.ends = until::Ends::find(&self.cluster, args).await?;
        Ok(())
    }

    /// With `--from -N`, moves the starts from the last N offsets to the last N records.
    pub(super) async fn find_last_records(&mut self, patience: Duration) -> anyhow::Result<()> {
        let StartPosition::Last(count @ 1..) = self.start else {
            return Ok(());
        };
        for topic in Vec::from_iter(self.starts.keys().cloned()) {
            let partitions = Vec::from_iter(self.starts[&topic].keys().copied());
            let firsts = list_offsets_of(&self.cluster, &topic, &partitions, EARLIEST).await?;
            let mut ranges = BTreeMap::new();
            for (partition, readable) in self.readable_ends(&topic, &partitions).await? {
                let until = self
                    .ends
                    .offsets
                    .get(&topic)
                    .and_then(|it| it.get(&partition));
                let end = until.map_or(readable, |until| readable.min(*until));
                let first = firsts.get(&partition).map_or(end, |first| end.min(*first));
                ranges.insert(partition, first..end);
            }
            let search = Search {
                cluster: &self.cluster,
                topic: &topic,
                config: &self.config,
                patience,
            };
            let starts = search.starts(count, ranges).await?;
            self.starts.insert(topic, starts);
        }
        Ok(())
    }

    /// Where a Fetch stops: at the last stable offset, or with `--uncommitted` at the log end.
    async fn readable_ends(
        &self,
        topic: &str,
        partitions: &[i32],
    ) -> Result<BTreeMap<i32, i64>, ClientError> {
        if self.config.read_committed {
            list_readable_offsets(&self.cluster, topic, partitions, LATEST).await
        } else {
            list_offsets_of(&self.cluster, topic, partitions, LATEST).await
        }
    }

    /// Starts to read the range without a group.
    pub(super) async fn read_all(&mut self) -> anyhow::Result<()> {
        self.offsets = self.starts.clone();
        self.begin().await
    }

    /// Counts and reports the offsets that a jump of the consumer skips.
    pub(super) fn account_for(&mut self, topic: &str, jump: &Fetched) -> anyhow::Result<()> {
        let partition = jump.partition;
        ensure!(
            jump.next_offset >= jump.from_offset || self.ends.offsets.is_empty(),
            "{topic}-{partition} now ends before offset {}: the topic was recreated or restored \
             during the read",
            jump.from_offset
        );
        let log_start = self.log_starts.get(topic).and_then(|it| it.get(&partition));
        let first = jump.from_offset.max(log_start.copied().unwrap_or(0));
        if first < jump.next_offset {
            self.skipped += jump.next_offset - first;
            let last = jump.next_offset - 1;
            let warning = format!(
                "offsets {first} to {last} of {topic}-{partition} were deleted while unread"
            );
            print_message("warning", &warning);
        }
        Ok(())
    }

    /// A time in seconds since 1970 would be read as an offset, and clamped to the log end.
    async fn refuse_seconds(&self, topic: &str, only: Option<&[i32]>) -> anyhow::Result<()> {
        if let StartPosition::Offset(number @ 1_000_000_000..10_000_000_000) = self.start {
            let ends = StartPosition::End
                .offsets(&self.cluster, topic, only)
                .await?;
            ensure!(
                ends.is_empty() || ends.values().any(|end| *end >= number / 2),
                "offset {number} is far beyond the end of topic {topic}: for a time, use \
                 milliseconds, as in --from {number}000"
            );
        }
        Ok(())
    }

    /// Starts to read added partitions from their beginning. Failures are left to a later call.
    pub(super) async fn follow_added_partitions(&mut self) {
        if Instant::now() < self.metadata_at {
            return;
        }
        let follow = async {
            for (topic, offsets) in &mut self.offsets {
                let leaders = self.cluster.leaders(topic, false).await.unwrap_or_default();
                let added = (offsets.len()..leaders.len()).map(|it| (it as i32, 0));
                let added = BTreeMap::from_iter(added);
                if !added.is_empty() {
                    let (cluster, config) =
                        (self.cluster.with_own_connections(), self.config.clone());
                    let consumer = Consumer::start(cluster, topic, &added, config).await?;
                    self.consumers.push((topic.clone(), consumer));
                    offsets.extend(added);
                }
            }
            anyhow::Ok(())
        };
        drop(timeout(CHECK_TIMEOUT, follow).await);
        self.metadata_at = Instant::now() + METADATA_INTERVAL;
    }

    /// The partitions that this member does not own and in which the group has not committed all
    /// records up to `--until`, with their next offsets.
    pub(super) async fn left_to_others(&self, group: &str) -> anyhow::Result<Vec<(String, i64)>> {
        let mut left = Vec::new();
        for (topic, ends) in &self.ends.offsets {
            let is_own = |it: &i32| {
                self.offsets
                    .get(topic)
                    .is_some_and(|own| own.contains_key(it))
            };
            let others = Vec::from_iter(ends.keys().copied().filter(|it| !is_own(it)));
            if others.is_empty() {
                continue;
            }
            let mut next = self.starts[topic].clone();
            let mut committed = stable_offsets(&self.cluster, group, topic, &others).await?;
            until::reset_offsets_beyond_log(&self.cluster, topic, &mut committed).await?;
            next.extend(committed);
            let firsts = list_offsets_of(&self.cluster, topic, &others, EARLIEST).await?;
            let mut behind = BTreeMap::from_iter(others.iter().filter_map(|it| {
                let next = next.get(it).max(firsts.get(it)).copied().unwrap_or(0);
                (next < ends[it]).then_some((*it, next))
            }));
            if !behind.is_empty() {
                // After a timeout, the undecided partitions count as incomplete.
                let check = timeout(CHECK_TIMEOUT, self.remove_complete(topic, &mut behind));
                check.await.unwrap_or(Ok(()))?;
            }
            left.extend((behind.into_iter()).map(|(it, next)| (format!("{topic}-{it}"), next)));
        }
        Ok(left)
    }

    /// Removes the partitions that have no record to print from their offset in `next` on. Offsets
    /// alone cannot show that, because they also count transaction markers and aborted records.
    async fn remove_complete(
        &self,
        topic: &str,
        next: &mut BTreeMap<i32, i64>,
    ) -> anyhow::Result<()> {
        let mut undecided = self.ends.offsets[topic].clone();
        undecided.retain(|partition, _| next.contains_key(partition));
        let (cluster, mut config) = (self.cluster.with_own_connections(), self.config.clone());
        config.partition_bytes_max = CHECK_FETCH_BYTES;
        let mut consumer = Consumer::start(cluster, topic, next, config).await?;
        while !undecided.is_empty() {
            let fetched = consumer
                .next()
                .await
                .context("the consumer has stopped")??;
            if let Some(end) = undecided.get(&fetched.partition)
                && let Some(has_record) = self.ends.has_record(&fetched, *end)
            {
                undecided.remove(&fetched.partition);
                consumer.stop_at(&undecided);
                if !has_record {
                    next.remove(&fetched.partition);
                }
            }
        }
        Ok(())
    }

    /// Stops reading the partitions that have reached `--until`. Returns whether all have.
    pub(super) fn stop_at_ends(&mut self) -> bool {
        let ends = &self.ends.offsets;
        self.consumers
            .retain(|(topic, it)| !ends.get(topic).is_some_and(|ends| it.stop_at(ends)));
        !ends.is_empty() && self.consumers.is_empty()
    }

    /// Waits until the topics exist, because a group assigns no partitions of a missing topic. With
    /// `--until` or `--from -N`, also resolves the range to read.
    pub(super) async fn prepare_join(&mut self, args: &ConsumeArgs) -> anyhow::Result<()> {
        let cluster = &self.cluster;
        for topic in &args.topics {
            let found = cluster.retry(cluster.retry_timeout(), || cluster.leaders(topic, false));
            found.await?;
            self.refuse_seconds(topic, None).await?;
            let log_starts = if args.until.is_some() {
                list_offsets(cluster, topic, EARLIEST).await?
            } else {
                available_offsets(cluster, topic, EARLIEST).await?
            };
            self.log_starts.insert(topic.clone(), log_starts);
            if args.until.is_some() || matches!(self.start, StartPosition::Last(1..)) {
                let start = self.start.offsets(cluster, topic, None).await?;
                self.starts.insert(topic.clone(), start);
            }
        }
        self.ends = until::Ends::find(cluster, args).await?;
        Ok(())
    }

    /// Joins or rejoins the group and reads the assigned partitions, from their committed offsets
    /// or else from the start position.
    pub(super) async fn join_group(
        &mut self,
        member: &mut GroupMember,
        group: &str,
    ) -> anyhow::Result<()> {
        self.consumers.clear();
        self.offsets.clear();
        let shares = member.join().await?;
        for (topic, partitions) in shares.into_iter().filter(|(_, share)| !share.is_empty()) {
            let mut offsets = stable_offsets(&self.cluster, group, &topic, &partitions).await?;
            if self.ends.offsets.contains_key(&topic) {
                until::reset_offsets_beyond_log(&self.cluster, &topic, &mut offsets).await?;
            }
            let mut missing = partitions;
            missing.retain(|it| !offsets.contains_key(it));
            if !missing.is_empty() {
                let start = match self.starts.get(&topic) {
                    Some(start) => start.clone(),
                    None => {
                        self.start
                            .offsets(&self.cluster, &topic, Some(&missing))
                            .await?
                    }
                };
                for partition in missing {
                    // A partition without a start was added after the start of the command.
                    let start = start.get(&partition).copied().unwrap_or(0);
                    offsets.insert(partition, start);
                }
            }
            self.offsets.insert(topic, offsets);
        }
        print_message("reading", &self.sentence());
        self.begin().await
    }

    async fn begin(&mut self) -> anyhow::Result<()> {
        for (topic, offsets) in &self.offsets {
            // Separate connections, because a Fetch that waits for records would delay those of
            // other topics.
            let cluster = self.cluster.with_own_connections();
            let consumer = Consumer::start(cluster, topic, offsets, self.config.clone()).await?;
            self.consumers.push((topic.clone(), consumer));
        }
        Ok(())
    }

    /// Waits for the next batches of any partition. Never returns if no partition is assigned.
    pub(super) async fn next(&mut self) -> Result<(String, Fetched), ClientError> {
        let count = self.consumers.len();
        let first = self.first;
        let (at, fetched) = poll_fn(|context| {
            for at in (first..first + count).map(|at| at % count) {
                if let Poll::Ready(Some(fetched)) = self.consumers[at].1.poll_next(context) {
                    return Poll::Ready((at, fetched));
                }
            }
            Poll::Pending
        })
        .await;
        self.first = at + 1;
        Ok((self.consumers[at].0.clone(), fetched?))
    }

    /// Called after `waited` has passed without a record. Fails if a partition has not been read to
    /// its end, so that incomplete output is noticed.
    pub(super) fn check_end(&self, waited: Duration) -> anyhow::Result<()> {
        let mut consumers = self.consumers.iter();
        let unfinished =
            consumers.find_map(|(topic, consumer)| Some((topic, consumer.unfinished()?)));
        let Some((topic, partition)) = unfinished else {
            return Ok(());
        };
        // Ignore shorter waits, which are normal long polls at the end of a partition.
        let reason = self.cluster.waits().longest(self.config.wait);
        let reason = reason.map_or_else(String::new, |reason| format!(": {reason}"));
        let seconds = waited.as_secs_f64();
        bail!(
            "no records received for {seconds} s before reaching the end of \
             {topic}-{partition}{reason}"
        )
    }

    /// Describes an open transaction that keeps this reader from the end of a partition. Committed
    /// records may follow its first record.
    pub(super) async fn open_transaction(&self) -> anyhow::Result<Option<String>> {
        if !self.config.read_committed {
            return Ok(None);
        }
        let found = timeout(CHECK_TIMEOUT, self.find_open_transaction()).await;
        found.context("the search for open transactions timed out")?
    }

    async fn find_open_transaction(&self) -> anyhow::Result<Option<String>> {
        for (topic, read) in &self.offsets {
            let partitions = Vec::from_iter(read.keys().copied());
            let ends = match self.ends.offsets.get(topic) {
                Some(ends) => ends.clone(),
                None => list_offsets_of(&self.cluster, topic, &partitions, LATEST).await?,
            };
            for (partition, first) in self.readable_ends(topic, &partitions).await? {
                if ends
                    .get(&partition)
                    .is_some_and(|end| first.max(read[&partition]) < *end)
                {
                    return Ok(Some(format!(
                        "an open transaction holds back {topic}-{partition} from offset {first} \
                         on: see `drave txn list`, or pass --uncommitted"
                    )));
                }
            }
        }
        Ok(None)
    }

    fn sentence(&self) -> String {
        let topic = |(topic, offsets): (&String, &BTreeMap<i32, i64>)| {
            let partitions: Vec<i32> = offsets.keys().copied().collect();
            format!("{topic} {}", commas(&partitions))
        };
        if self.offsets.is_empty() {
            "nothing, all partitions are assigned to other members".to_owned()
        } else {
            (self.offsets.iter().map(topic).collect::<Vec<_>>()).join("; ")
        }
    }
}
