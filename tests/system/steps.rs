//! Steps that many tests share: starting brokers, and writes that must succeed.

use crate::cluster::kafka::{Kafka, code};
use crate::cluster::{Cluster, Node};

/// Starts brokers. The `_and_wait` methods then wait until the whole cluster is ready.
pub(crate) trait StartBrokers {
    /// Starts these brokers in order.
    fn start_brokers(&mut self, ids: impl IntoIterator<Item = i32>);
    fn start_and_wait(&mut self, ids: impl IntoIterator<Item = i32>);
    /// Starts every broker.
    fn start_all_and_wait(&mut self);
    /// Kills a broker and starts it again.
    fn restart_and_wait(&mut self, id: i32);
}

impl StartBrokers for Cluster {
    fn start_brokers(&mut self, ids: impl IntoIterator<Item = i32>) {
        for id in ids {
            self.node_mut(id).start();
        }
    }

    fn start_and_wait(&mut self, ids: impl IntoIterator<Item = i32>) {
        self.start_brokers(ids);
        self.wait_ready();
    }

    fn start_all_and_wait(&mut self) {
        self.nodes_mut().iter_mut().for_each(Node::start);
        self.wait_ready();
    }

    fn restart_and_wait(&mut self, id: i32) {
        self.node_mut(id).kill();
        self.start_and_wait([id]);
    }
}

/// Produces a batch, and asserts that the broker accepts it.
pub(crate) trait ProduceOk {
    /// Accepts any base offset.
    fn produce_ok(&self, topic: &str, partition: i32, batch: Vec<u8>);
    /// Also asserts the base offset.
    fn produce_at(&self, topic: &str, partition: i32, batch: Vec<u8>, offset: i64);
}

impl ProduceOk for Kafka {
    #[track_caller]
    fn produce_ok(&self, topic: &str, partition: i32, batch: Vec<u8>) {
        assert_eq!(self.produce(topic, partition, batch).error_code, code::NONE);
    }

    #[track_caller]
    fn produce_at(&self, topic: &str, partition: i32, batch: Vec<u8>, offset: i64) {
        let reply = self.produce(topic, partition, batch);
        assert_eq!((reply.error_code, reply.base_offset), (code::NONE, offset));
    }
}
