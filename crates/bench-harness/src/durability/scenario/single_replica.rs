//! Reassigns partitions with replication factor 1 to other brokers, and then back under a throttle.
//! A broker is restarted during the throttled reassignment. The new replicas then hold a prefix of
//! a log in which their broker was the only voter.

use std::time::Duration;

use drave_client::{check, str_bytes};
use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};

use super::processes::{join_ids, restart};
use super::reassignments::{SIDES, start, wait_reassigned};
use crate::durability::testbed::Testbed;

/// Time limit for a request and for its retries.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Replication throttle in bytes per second. It is below the produce rate, so that no reassignment
/// completes early.
const SLOW: u64 = 300_000;
const FAST: u64 = 1 << 40;
/// Kafka's types of config resources.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;

/// How a broker is stopped during a reassignment.
#[derive(Clone, Copy)]
pub(super) enum Ending {
    Stopped,
    Killed,
}

/// Runs two rounds. The first restarts a source broker, which has the only complete replica. The
/// second restarts a target broker.
pub(super) async fn reassign_with_restart(
    testbed: &mut Testbed<'_>,
    ending: Ending,
) -> anyhow::Result<()> {
    let [away, home] = SIDES;
    for restarted in [away, home] {
        testbed.begin_fault(format!(
            "partitions with replication factor 1 are reassigned to brokers {}",
            join_ids(&away)
        ));
        start(testbed, home, 1).await?;
        wait_reassigned(testbed).await?;
        start(testbed, away, 1).await?;
        wait_reassigned(testbed).await?;
        testbed.end_fault().await?;
        testbed.pause(500, 1_500).await;

        let id = restarted[0];
        let how = match ending {
            Ending::Stopped => "graceful restart",
            Ending::Killed => "kill -9",
        };
        let to = join_ids(&home);
        testbed.begin_fault(format!(
            "{how} of broker {id} during a throttled reassignment to brokers {to}, with \
             replication factor 1"
        ));
        set_replication_throttle(testbed, SLOW).await?;
        start(testbed, home, 1).await?;
        testbed.pause(2_000, 4_000).await;
        match ending {
            Ending::Stopped => testbed.local()?.stop(id).await?,
            Ending::Killed => testbed.local()?.kill(id),
        }
        testbed.pause(500, 1_500).await;
        testbed.local()?.start_process(id)?;
        testbed.wait_ready().await?;
        set_replication_throttle(testbed, FAST).await?;
        wait_reassigned(testbed).await?;
        restart(testbed, &[]).await?;
    }
    Ok(())
}

/// Sets how many bytes per second each leader sends to new replicas.
async fn set_replication_throttle(testbed: &Testbed<'_>, rate: u64) -> anyhow::Result<()> {
    let set = |kind: i8, resource: &str, name: &str, value: &str| {
        let config = AlterableConfig::default()
            .with_name(str_bytes(name))
            .with_value(Some(str_bytes(value)));
        AlterConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(str_bytes(resource))
            .with_configs(vec![config])
    };
    let rate = rate.to_string();
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![
        set(BROKER, "", "leader.replication.throttled.rate", &rate),
        set(
            TOPIC,
            testbed.topic,
            "leader.replication.throttled.replicas",
            "*",
        ),
    ]);
    let cluster = &testbed.cluster;
    let attempt = || async {
        for set in cluster.call(&request).await?.responses {
            check(
                set.error_code,
                || "setting the replication throttle".to_owned(),
                None,
            )?;
        }
        Ok(())
    };
    Ok(cluster.retry(TIMEOUT, attempt).await?)
}
