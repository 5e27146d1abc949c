//! The balancer: reassigns replicas automatically when a broker joins, is lost or fills its disk,
//! and cancels reassignments that cannot finish.
//!
//! Every broker runs the task, but it is active only on the controller. It uses the same requests
//! as `drave cluster balance`, with the broker's own principal. State that must survive a
//! controller failover is in the metadata (`drave_metadata::state::intent`). Every change names the
//! state that it was planned from, so it cannot undo what an operator has done since.

mod triggers;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use drave_client::Cluster;
use drave_config::Config;
use drave_metadata::Metadata;
use drave_metadata::placement::majority;
use drave_metadata::state::command::{Command, ConfigResource, Reply};
use drave_metadata::state::image::Image;
use drave_metadata::state::topic_configs::effective_config;
use drave_primitives::CollectTree;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout_at};
use tracing::{info, warn};

use self::triggers::{Trigger, Triggers};
use crate::operate::balance::{Change, Goal, Initiator, Outcome, cancel_stuck, execute, make_plan};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Cooldown after replicas have left a disk: their space is freed in the background.
const RELIEF_COOLDOWN: Duration = Duration::from_secs(600);

/// Returns the balancer of the broker with this `config`, which runs until it is dropped. `cluster`
/// sends requests with the broker's own principal.
pub fn task(
    metadata: Arc<Metadata>,
    config: Arc<Config>,
    cluster: Cluster,
) -> BoxFuture<'static, ()> {
    // Boxed, so that the balancer is compiled in this crate and not in the caller's.
    Box::pin(run(metadata, config, cluster))
}

async fn run(metadata: Arc<Metadata>, config: Arc<Config>, cluster: Cluster) {
    let mut balancer = Balancer {
        metadata: &metadata,
        config: &config,
        triggers: Triggers::default(),
        observed_at: Instant::now(),
        recovered: BTreeSet::new(),
    };
    let mut known = None;
    let mut images = metadata.watch();
    loop {
        let (mut new, next_check) = (Vec::new(), Instant::now() + CHECK_INTERVAL);
        // A broker may join right after the cluster was formed.
        while let Ok(changed) = timeout_at(next_check, images.changed()).await {
            if changed.is_err() {
                return;
            }
            let image = images.borrow_and_update().clone();
            let registered = new_brokers(&mut known, &image);
            // Registrations that are replayed after a restart are not new.
            if metadata.has_caught_up() {
                new.extend(registered);
            }
        }
        if let Err(error) = balancer.check(&cluster, &new).await {
            warn!(%error, "balancing failed and will be retried");
        }
    }
}

/// Brokers that have registered since the last call. The initial brokers of a cluster are not new.
fn new_brokers(known: &mut Option<BTreeSet<u32>>, image: &Image) -> Vec<u32> {
    if image.coordinators.is_empty() {
        return Vec::new();
    }
    let now: BTreeSet<u32> = image.brokers.keys().copied().collect_tree();
    let before = known.replace(now.clone());
    before.map_or_else(Vec::new, |before| {
        now.difference(&before).copied().collect()
    })
}

struct Balancer<'a> {
    metadata: &'a Metadata,
    config: &'a Config,
    triggers: Triggers,
    observed_at: Instant,
    /// The result of [`Metadata::recovered_groups`] for the current plan.
    recovered: BTreeSet<u64>,
}

impl Balancer<'_> {
    fn is_controller(&self) -> bool {
        self.metadata.controller() == Some(self.config.node_id)
    }

    /// The configuration in force, if this broker may reassign replicas.
    fn config_if_active(&self, image: &Image) -> Option<Config> {
        let config = self
            .is_controller()
            .then(|| effective_config(image, self.config));
        config.filter(|config| config.balancer_enable)
    }

    fn observe(&mut self, image: &Image, config: &Config) {
        self.observed_at = Instant::now();
        let disks = self.metadata.capacity.disks.load_full();
        self.triggers.observe(image, &disks, self.observed_at);
        self.publish_shortages();
        self.publish_lost(self.triggers.lost(config, self.observed_at));
    }

    /// The controller replaces these brokers in the internal groups.
    fn publish_lost(&self, lost: BTreeSet<u32>) {
        self.metadata.capacity.lost_brokers.store(Arc::new(lost));
    }

    fn publish_shortages(&self) {
        let shortages = Arc::new(self.triggers.shortages());
        self.metadata.capacity.shortages.store(shortages);
    }

    /// Acts on every trigger that is due, the most urgent first.
    async fn check(&mut self, cluster: &Cluster, new: &[u32]) -> anyhow::Result<()> {
        let image = self.metadata.image();
        if self.is_controller() {
            self.update_intent(&image, new).await?;
        }
        loop {
            let image = self.metadata.image();
            let Some(config) = self.config_if_active(&image) else {
                self.triggers = Triggers::default();
                self.publish_shortages();
                self.publish_lost(BTreeSet::new());
                return Ok(());
            };
            self.observe(&image, &config);
            let Some(trigger) = self.triggers.fire(&config, Instant::now()) else {
                return Ok(());
            };
            if self.act(cluster, trigger, &config).await? != Outcome::Done {
                // The next check plans from the updated cluster state.
                self.triggers.postpone(trigger, Instant::now());
                return Ok(());
            }
        }
    }

    /// Records that new brokers await their share of replicas, and that a drained broker is in use
    /// again.
    async fn update_intent(&self, image: &Image, new: &[u32]) -> anyhow::Result<()> {
        let brokers: Vec<u32> = image.brokers.keys().copied().collect();
        for id in brokers {
            match image.fill(id) {
                None if new.contains(&id) && !image.is_cordoned(id) => {
                    self.set_fill(image, id, Some(true)).await?
                }
                Some(false) if !image.is_emptied(id) => self.set_fill(image, id, None).await?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Fails if the broker's configs have changed since `image`.
    async fn set_fill(&self, image: &Image, broker: u32, fill: Option<bool>) -> anyhow::Result<()> {
        let resource = ConfigResource::Broker(broker.to_string());
        let command = image.if_unchanged(resource, Command::set_fill(broker, fill));
        if let Reply::Refused(refusal) = self.metadata.submit_as_controller(command).await? {
            bail!("cannot set balancer.fill of broker {broker}: {refusal}");
        }
        Ok(())
    }

    async fn act(
        &mut self,
        cluster: &Cluster,
        trigger: Trigger,
        config: &Config,
    ) -> anyhow::Result<Outcome> {
        let lost = self.triggers.lost(config, Instant::now());
        if matches!(trigger, Trigger::Receiving(_) | Trigger::Lost(_)) {
            for (topic, partition) in cancel_stuck(cluster, &lost).await? {
                warn!(
                    topic,
                    partition, "cancelled a reassignment: its target is down or lacks disk space"
                );
            }
        }
        let goal = match trigger {
            Trigger::Receiving(_) => return Ok(Outcome::Done),
            Trigger::Lost(id) if !self.metadata.image().is_assigned_partitions(id) => {
                self.triggers.set_shortage(trigger, None);
                self.publish_shortages();
                return Ok(Outcome::Done);
            }
            Trigger::Lost(_) => Goal::Repair(lost),
            Trigger::Overloaded(broker) => Goal::Relieve(broker),
            Trigger::Joined(_) => Goal::Rebalance,
        };
        let image = self.metadata.image();
        self.recovered = self
            .metadata
            .recovered_groups(image.placements().collect())
            .await;
        let is_recovered = |topic: &str, index| self.is_recovered(&image, topic, index);
        let plan = make_plan(cluster, &goal, Initiator::Balancer, is_recovered).await?;
        // It is harmless if a new broker is too small for an equal share.
        let shortage = plan.shortage.filter(|_| !matches!(goal, Goal::Rebalance));
        if self.triggers.set_shortage(trigger, shortage.clone()) {
            warn!(shortage, "the balancer lacks capacity");
        }
        self.publish_shortages();
        let mut outcome = Outcome::Done;
        if !plan.changes.is_empty() {
            if let Goal::Repair(lost) = &goal {
                // Lost brokers are recorded first, so that they get replicas again when they
                // return.
                let image = self.metadata.image();
                for broker in lost {
                    if !image.is_cordoned(*broker) && image.is_assigned_partitions(*broker) {
                        self.set_fill(&image, *broker, Some(true)).await?;
                    }
                }
            }
            outcome = self.reassign(cluster, trigger, &plan.changes).await?;
        }
        let image = self.metadata.image();
        match trigger {
            _ if outcome != Outcome::Done => {}
            Trigger::Overloaded(_) if !plan.changes.is_empty() => {
                let until = Instant::now() + RELIEF_COOLDOWN;
                self.triggers.postpone(trigger, until);
            }
            Trigger::Joined(id) if has_received_share(&image, id) => {
                self.set_fill(&image, id, None).await?;
            }
            _ => {}
        }
        Ok(outcome)
    }

    async fn reassign(
        &mut self,
        cluster: &Cluster,
        trigger: Trigger,
        changes: &[Change],
    ) -> anyhow::Result<Outcome> {
        let bytes: u64 = changes.iter().map(|it| it.bytes).sum();
        info!(
            because = %trigger,
            partitions = changes.len(),
            bytes,
            "rebalancing the brokers; `drave cluster balance --pause` pauses the balancer"
        );
        let outcome = execute(cluster, changes, Initiator::Balancer, |running| {
            self.may_continue(trigger, running)
        });
        let outcome = outcome.await?;
        info!(
            is_done = outcome == Outcome::Done,
            ?outcome,
            partitions = changes.len(),
            "rebalancing has ended"
        );
        Ok(outcome)
    }

    /// Whether the reassignments can finish and are still needed, and no trigger is more urgent.
    fn may_continue(&mut self, trigger: Trigger, running: &[&Change]) -> bool {
        let image = self.metadata.image();
        let Some(config) = self.config_if_active(&image) else {
            return false;
        };
        if self.observed_at.elapsed() >= CHECK_INTERVAL {
            self.observe(&image, &config);
        }
        let is_repair = matches!(trigger, Trigger::Lost(_));
        if !is_repair && self.triggers.has_new_loss(&config, Instant::now()) {
            return false;
        }
        let is_up = |id: u32| image.brokers.get(&id).is_some_and(|known| !known.fenced);
        let accepts = |id: u32| is_up(id) && !image.is_cordoned(id) && !image.is_emptied(id);
        running.iter().all(|change| {
            let before = &change.replicas_before;
            let up = before.iter().filter(|id| is_up(**id as u32)).count();
            let is_recovered = self.is_recovered(&image, &change.topic, change.partition);
            (up >= majority(before.len()) || is_recovered) && change.added().all(accepts)
        })
    }

    fn is_recovered(&self, image: &Image, topic: &str, index: i32) -> bool {
        let placed = (image.topics.get(topic)).and_then(|it| it.partitions.get(index as usize));
        placed.is_some_and(|it| self.recovered.contains(&it.group) && self.metadata.has_leader(it))
    }
}

/// Whether a finished rebalance has given a broker its share of replicas. Returns `false` if the
/// broker is still empty and partitions were left out of the plan.
fn has_received_share(image: &Image, broker: u32) -> bool {
    let is_down = |id: u32| image.brokers.get(&id).is_none_or(|known| known.fenced);
    let mut partitions = image.topics.values().flat_map(|topic| &topic.partitions);
    let were_left_out = partitions.any(|placed| {
        placed.moving.is_some() || placed.replicas.iter().any(|it| is_down(it.broker))
    });
    image.fill(broker) == Some(true) && (!were_left_out || image.is_assigned_partitions(broker))
}

#[cfg(test)]
mod tests {
    use drave_metadata::state::image::Placement;

    use super::triggers::tests::image;
    use super::*;

    #[test]
    fn a_broker_is_detected_as_new_only_if_it_joins_after_cluster_formation() {
        let mut known = None;
        let mut image = image(&[(1, false), (2, false)], &[1]);
        assert!(new_brokers(&mut known, &image).is_empty() && known.is_none());
        image.coordinators = Arc::new(vec![Placement::new(16, Vec::new())]);
        assert!(new_brokers(&mut known, &image).is_empty());
        let third = image.brokers[&1].clone();
        image.brokers.insert(3, third);
        assert_eq!(new_brokers(&mut known, &image), [3]);
        assert!(new_brokers(&mut known, &image).is_empty());
    }
}
