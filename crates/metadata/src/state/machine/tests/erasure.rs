//! The erasure lag of topics across the upgrades to feature levels 14 and 15.

use drave_config::Config;

use super::{Bench, bench};
use crate::state::checkpoint::{decode, encode};
use crate::state::command::Command;
use crate::state::feature_level::{BASELINE, ERASURE, ERASURE_LAG_FLOOR};
use crate::state::topic_configs::TopicSettings;

/// The lag of a topic with a `max.compaction.lag.ms` of 6 s, after a restart.
fn lag_ms(bench: &Bench, name: &str) -> i64 {
    let image = decode(&encode(&bench.machine.state)).unwrap().image;
    let mut topic = (*image.topics[name]).clone();
    for (key, value) in [
        ("cleanup.policy", "compact"),
        ("max.compaction.lag.ms", "6000"),
    ] {
        topic.configs.insert(key.to_owned(), value.to_owned());
    }
    TopicSettings::of(&topic, &image, &Config::default()).erasure_lag_ms
}

#[test]
fn an_upgrade_gives_no_existing_topic_an_erasure_lag_below_one_day() {
    let mut bench = bench();
    bench.create("old", 1, 1).unwrap();
    bench.apply(Command::RaiseFeatureLevel(BASELINE));
    bench.create("new", 2, 1).unwrap();
    assert_eq!(lag_ms(&bench, "old"), 86_400_000);
    assert_eq!(lag_ms(&bench, "new"), 86_400_000);
}

#[test]
fn only_the_topics_of_feature_level_14_keep_an_implied_erasure_lag_below_one_day() {
    let mut bench = bench();
    bench.create("13", 1, 1).unwrap();
    bench.apply(Command::RaiseFeatureLevel(ERASURE));
    bench.create("14", 2, 1).unwrap();
    // Format 20 ends before the sections, which are still empty.
    let mut stored = encode(&bench.machine.state).to_vec();
    assert_eq!(stored.pop(), Some(0));
    stored[0] = 20;
    assert_eq!(decode(&stored).unwrap(), bench.machine.state);
    bench.apply(Command::RaiseFeatureLevel(ERASURE_LAG_FLOOR));
    bench.create("15", 3, 1).unwrap();
    bench.apply(Command::RaiseFeatureLevel(ERASURE_LAG_FLOOR));
    // Group 1025 from level 14 on. Then one section of 4 bytes: tag 1, and group 1026.
    let mut checkpoint = encode(&bench.machine.state).to_vec();
    assert!(checkpoint.ends_with(&[251, 1, 4, 1, 4, 1, 251, 2, 4]));
    let tag_at = checkpoint.len() - 4;
    checkpoint[tag_at] = 99;
    let error = decode(&checkpoint).expect_err("an unknown section");
    assert!(error.to_string().contains("section 99"), "{error}");
    let lags = ["13", "14", "15"].map(|name| lag_ms(&bench, name));
    assert_eq!(lags, [86_400_000, 12_000, 86_400_000]);
}
