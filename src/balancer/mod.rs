//! The balancer: reassigns replicas automatically when a broker joins, is lost or fills its disk,
//! and cancels reassignments that cannot finish.
//!
//! Every broker runs the task, but it is active only on the controller. It uses the same requests
//! as `drave cluster balance`, with the broker's own principal. State that must survive a
//! controller failover is in the metadata (`drave_metadata::state::intent`).

mod triggers;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use drave_admin::operate::balance::{
    Change, Goal, Initiator, Outcome, cancel_stuck, execute, make_plan,
};
use drave_auth::authorizer::broker_principal;
use drave_broker::broker::Broker;
use drave_broker::envelope::{self, OlderBrokers, Sender};
use drave_broker::handlers::admin::reassignments::BALANCER_CLIENT_ID;
use drave_client::Cluster;
use drave_config::Config;
use drave_metadata::placement::majority;
use drave_metadata::state::command::{Command, Reply};
use drave_metadata::state::feature_level::ARRIVALS;
use drave_metadata::state::image::Image;
use drave_metadata::state::topic_configs::effective_config;
use tokio::time::{Instant, timeout_at};
use tracing::{info, warn};

use self::triggers::{Trigger, Triggers};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Cooldown after replicas have left a disk: their space is freed in the background.
const RELIEF_COOLDOWN: Duration = Duration::from_secs(600);

/// Runs until it is aborted.
pub(crate) async fn run(broker: Arc<Broker>) {
    let sender = Sender {
        principal: broker_principal(broker.config.node_id),
        address: Ipv4Addr::LOCALHOST.into(),
        client_id: BALANCER_CLIENT_ID,
    };
    let cluster = envelope::cluster_for(&broker, sender, &OlderBrokers::default());
    let mut balancer = Balancer {
        broker: &broker,
        triggers: Triggers::default(),
        observed_at: Instant::now(),
    };
    let mut known = None;
    let mut images = broker.metadata.watch();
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
            if broker.metadata.has_caught_up() {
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
    let now: BTreeSet<u32> = image.brokers.keys().copied().collect();
    let before = known.replace(now.clone());
    before.map_or_else(Vec::new, |before| {
        now.difference(&before).copied().collect()
    })
}

struct Balancer<'a> {
    broker: &'a Broker,
    triggers: Triggers,
    observed_at: Instant,
}

impl Balancer<'_> {
    fn is_controller(&self) -> bool {
        self.broker.metadata.controller() == Some(self.broker.config.node_id)
    }

    /// The configuration in force, if this broker may reassign replicas.
    fn config_if_active(&self, image: &Image) -> Option<Config> {
        let may_reassign = self.is_controller() && image.feature_level >= ARRIVALS;
        let config = may_reassign.then(|| effective_config(image, &self.broker.config));
        config.filter(|config| config.balancer_enable)
    }

    fn observe(&mut self, image: &Image) {
        self.observed_at = Instant::now();
        let disks = self.broker.metadata.capacity.disks.load_full();
        self.triggers.observe(image, &disks, self.observed_at);
        self.publish_shortages();
    }

    fn publish_shortages(&self) {
        let shortages = Arc::new(self.triggers.shortages());
        self.broker.metadata.capacity.shortages.store(shortages);
    }

    /// Acts on every trigger that is due, the most urgent first.
    async fn check(&mut self, cluster: &Cluster, new: &[u32]) -> anyhow::Result<()> {
        let image = self.broker.metadata.image();
        if self.is_controller() && image.feature_level >= ARRIVALS {
            self.update_intent(&image, new).await?;
        }
        loop {
            let image = self.broker.metadata.image();
            let Some(config) = self.config_if_active(&image) else {
                self.triggers = Triggers::default();
                self.publish_shortages();
                return Ok(());
            };
            self.observe(&image);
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
                    self.set_fill(id, Some(true)).await?
                }
                Some(false) if !image.is_emptied(id) => self.set_fill(id, None).await?,
                _ => {}
            }
        }
        Ok(())
    }

    async fn set_fill(&self, broker: u32, fill: Option<bool>) -> anyhow::Result<()> {
        let command = Command::set_fill(broker, fill);
        if let Reply::Refused(refusal) = self.broker.metadata.submit(command).await? {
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
            Trigger::Lost(_) => Goal::Repair(lost),
            Trigger::Overloaded(broker) => Goal::Relieve(broker),
            Trigger::Joined(_) => Goal::Rebalance,
        };
        let plan = make_plan(cluster, &goal, Initiator::Balancer).await?;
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
                for broker in lost {
                    if !self.broker.metadata.image().is_cordoned(*broker) {
                        self.set_fill(*broker, Some(true)).await?;
                    }
                }
            }
            outcome = self.reassign(cluster, trigger, &plan.changes).await?;
        }
        match trigger {
            _ if outcome != Outcome::Done => {}
            Trigger::Overloaded(_) if !plan.changes.is_empty() => {
                let until = Instant::now() + RELIEF_COOLDOWN;
                self.triggers.postpone(trigger, until);
            }
            Trigger::Joined(id) if has_received_share(&self.broker.metadata.image(), id) => {
                self.set_fill(id, None).await?;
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
        let outcome = execute(cluster, changes, |running| {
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
        let image = self.broker.metadata.image();
        let Some(config) = self.config_if_active(&image) else {
            return false;
        };
        if self.observed_at.elapsed() >= CHECK_INTERVAL {
            self.observe(&image);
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
            up >= majority(before.len()) && change.added().all(accepts)
        })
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
