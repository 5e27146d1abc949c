//! Compaction rounds that one version has ordered are finished by the other.

use super::{earlier, roll, upgrade};
use crate::cluster::corruption::noise;
use crate::cluster::kafka::eventually;
use crate::cluster::keyed_writer::KeyedWriter;
use crate::cluster::{Cluster, drave, skipped};
use crate::steps::StartBrokers;

const TOPIC: &str = "accounts";

#[test]
fn open_rounds_survive_each_step_of_an_upgrade_and_a_rollback() {
    let Some(earlier) = earlier() else {
        return skipped("an upgrade", "TEST_EARLIER is not set: see scripts/earlier");
    };
    let mut cluster = Cluster::start_binary(&earlier, 3);
    let set = |cluster: &Cluster, config: &str| {
        let line = format!("cluster config --config log.cleaner.{config}");
        eventually(&line, || {
            cluster.cli(1, &line).status.success().then_some(())
        });
    };
    set(&cluster, "backoff.ms=50");
    let configs = [
        ("cleanup.policy", "compact"),
        ("max.compaction.lag.ms", "1"),
        ("delete.retention.ms", "1"),
    ];
    cluster.kafka().create(TOPIC, 3, &configs);
    let mut writers = KeyedWriter::all(TOPIC, 3, || cluster.kafka());
    let mut numbers = 0..;
    let mut write = |writers: &mut [KeyedWriter]| {
        for number in numbers.by_ref().take(30) {
            let value = (number % 4 > 0).then(|| noise(number, 200_000));
            writers[number as usize % 3].write(format!("k{}", number % 13), value);
        }
    };
    for program in [drave(), &earlier, drave()] {
        for id in 1..=3 {
            // No round finishes at this rate.
            set(&cluster, "io.max.bytes.per.second=1");
            write(&mut writers);
            assert!(cluster.node_mut(id).terminate().success());
            cluster.node_mut(id).set_binary(program);
            cluster.start_and_wait([id]);
            set(&cluster, "io.max.bytes.per.second=1000000000");
            write(&mut writers);
            writers.iter().for_each(|it| it.check(&cluster.kafka()));
        }
    }
    upgrade(&cluster, "finalize");
    write(&mut writers);
    roll(&mut cluster, drave(), &[TOPIC]);
    writers.iter().for_each(|it| it.check(&cluster.kafka()));
    let verified = cluster.cli(1, "cluster verify");
    assert!(verified.status.success(), "{verified:?}");
}
