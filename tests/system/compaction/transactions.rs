//! Transactions in compacted topics.

use super::*;
use crate::cluster::transactions::{Producer, Protocol};
use crate::transactions::read_as;

/// Key and value of all records that kcat reads at an isolation level.
fn consume(topic: &str, isolation: &str) -> Vec<String> {
    read_as(&shared().bootstrap(), topic, isolation, "%k=%s\\n")
}

#[test]
fn compaction_removes_aborted_records_and_keeps_earlier_values_of_their_keys() {
    let kafka = shared().kafka();
    for (protocol, (codec, compression)) in [Protocol::One, Protocol::Two]
        .into_iter()
        .cycle()
        .zip(CODECS)
    {
        let topic = unique(codec);
        kafka.create(&topic, 1, &COMPACTED);
        let mut producer = Producer::start(&kafka, protocol, &topic, 60_000);
        let mut transact = |pairs: &[Pair], committed: bool| {
            let error = producer.produce_pairs(&topic, compression, pairs);
            assert_eq!(error, code::NONE, "{codec}");
            assert_eq!(producer.end(committed), code::NONE, "{codec}");
        };
        transact(&[pair("a", "1"), pair("b", "1"), pair("c", "1")], true);
        transact(&[pair("a", "aborted"), deleted("b")], false);
        transact(&[pair("c", "2")], true);
        // Offsets 3, 6 and 8 are markers.
        let expected = [
            (0, pair("a", "1")),
            (1, pair("b", "1")),
            (7, pair("c", "2")),
        ];
        wait_remaining(&kafka, &topic, &expected);
        transact(&[pair("b", "late and aborted")], false);
        transact(&[pair("d", "1")], true);
        let open = producer.produce_pairs(&topic, compression, &[pair("a", "open")]);
        assert_eq!(open, code::NONE);
        write(&kafka, &topic, &[pair("d", "behind it")]);

        let committed = ["a=1", "b=1", "c=2", "d=1"];
        eventually("all that is stable to be cleaned", || {
            let all = consume(&topic, "read_uncommitted");
            (all == [&committed[..], &["a=open", "d=behind it"]].concat()).then_some(())
        });
        assert_eq!(consume(&topic, "read_committed"), committed, "{codec}");
        assert_eq!(producer.end(false), code::NONE);
        let committed = ["a=1", "b=1", "c=2", "d=behind it"];
        eventually("the rest to be cleaned", || {
            (consume(&topic, "read_uncommitted") == committed).then_some(())
        });
        assert_eq!(consume(&topic, "read_committed"), committed, "{codec}");
    }
}
