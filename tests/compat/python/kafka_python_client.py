"""kafka-python."""
import time

from kafka import ConsumerRebalanceListener, KafkaAdminClient, KafkaConsumer, KafkaProducer, OffsetAndMetadata, TopicPartition
from kafka.coordinator.assignors.cooperative_sticky import CooperativeStickyAssignor

import members

PATIENCE_SECONDS = 60


def name_of(error):
    return type(error).__name__


class Producer:
    def __init__(self, bootstrap, transactional_id, timeout_ms):
        settings = {"bootstrap_servers": bootstrap.split(",")}
        if transactional_id:
            settings |= {"transactional_id": transactional_id, "transaction_timeout_ms": timeout_ms}
        self.client = KafkaProducer(**settings)
        if transactional_id:
            self.client.init_transactions()
        self.begin = self.client.begin_transaction
        self.commit = self.client.commit_transaction
        self.abort = self.client.abort_transaction

    def send(self, topic, values):
        """Sends values to partition 0, and returns their offsets."""
        sent = [self.client.send(topic, value.encode(), b"k", partition=0) for value in values]
        return [each.get(PATIENCE_SECONDS).offset for each in sent]

    def add_offset(self, group, offset):
        offsets = {group.partition: OffsetAndMetadata(offset, "", -1)}
        self.client.send_offsets_to_transaction(offsets, group.client.group_metadata())

    def close(self):
        self.client.close()


def take(client, is_last):
    """Polls up to the last record. Returns offsets and values."""
    records = []
    deadline = time.monotonic() + PATIENCE_SECONDS
    while time.monotonic() < deadline:
        for polled in client.poll(timeout_ms=500).values():
            records += [(record.offset, record.value.decode()) for record in polled]
        if records and is_last(records):
            return records
    raise TimeoutError(f"no more records after {records}")


class Group:
    def __init__(self, bootstrap, group, topic):
        self.partition = TopicPartition(topic, 0)
        self.client = KafkaConsumer(topic, bootstrap_servers=bootstrap.split(","), group_id=group,
                                    auto_offset_reset="earliest", enable_auto_commit=False,
                                    isolation_level="read_committed")

    def read(self, count):
        return [value for _, value in take(self.client, lambda records: len(records) == count)]

    def committed(self):
        return self.client.committed(self.partition)

    def close(self):
        self.client.close()


def read(bootstrap, topic, isolation, last):
    """Reads partition 0 up to a value."""
    client = KafkaConsumer(bootstrap_servers=bootstrap.split(","), isolation_level=isolation)
    partition = TopicPartition(topic, 0)
    client.assign([partition])
    client.seek_to_beginning(partition)
    records = take(client, lambda records: records[-1][1] == last)
    client.close()
    return records


def create(bootstrap, topic, partitions):
    admin = KafkaAdminClient(bootstrap_servers=bootstrap.split(","))
    admin.create_topics({topic: {"num_partitions": partitions}}, wait_for_metadata=True)
    admin.close()


def produce(bootstrap, topic, compression, records):
    """Sends records with the client's default settings, and returns where they are."""
    client = KafkaProducer(bootstrap_servers=bootstrap.split(","), compression_type=None if compression == "none" else compression)
    sent = [client.send(topic, value, key) for key, value in records]
    client.flush(PATIENCE_SECONDS)
    found = [each.get(PATIENCE_SECONDS) for each in sent]
    client.close()
    return [(record.partition, record.offset) for record in found]


class Member(ConsumerRebalanceListener):
    """A member of a group that reads a topic."""

    def __init__(self, bootstrap, group, topic, protocol="classic", instance=None):
        if protocol == "consumer":
            raise members.Lacking
        settings = {"partition_assignment_strategy": [CooperativeStickyAssignor]} if protocol == "cooperative" else {}
        if instance:
            settings["group_instance_id"] = instance
        self.topic = topic
        # The client discards a join that completes between two polls, and starts another rebalance.
        # Cooperative members that take turns can repeat that indefinitely.
        self.needs_concurrent_polls = protocol == "cooperative"
        self.is_polled = False
        self.revoked = self.rebalances = 0
        self.client = KafkaConsumer(bootstrap_servers=bootstrap.split(","), group_id=group, auto_offset_reset="earliest",
                                    enable_auto_commit=False, **settings)
        self.client.subscribe([topic], listener=self)

    def on_partitions_assigned(self, assigned):
        self.rebalances += 1

    def on_partitions_revoked(self, revoked):
        self.revoked += len(revoked)

    def assignment(self):
        return sorted(partition.partition for partition in self.client.assignment())

    def partitions(self):
        return len(self.assignment())

    def poll(self):
        """Returns partition, offset, key and value of each record."""
        # The client forgets its partitions if they come between two polls, so the first one lasts until they are there.
        polled = self.client.poll(timeout_ms=200 if self.is_polled else 1000)
        self.is_polled = True
        return [(record.partition, record.offset, record.key, record.value) for records in polled.values() for record in records]

    def commit(self, positions):
        self.client.commit({TopicPartition(self.topic, partition): OffsetAndMetadata(offset, "", -1) for partition, offset in positions.items()})

    def close(self):
        self.client.close()
