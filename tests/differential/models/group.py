"""Requests that the models of classic, consumer and streams groups have in common."""

from typing import Any

from client import LONG_MS, Client, error, offset_topics, succeeded, unique
from model import Model, Observation, Observations
from wire import embedded


class GroupModel(Model):
    def set_up(self) -> None:
        self.group = unique("group")
        self.topics = self.broker.topics

    def send_join(self, client: Client, topic: str, member_id: str, instance: str | None) -> Client:
        # The metadata always changes, so the outcome does not depend on which member is the leader.
        metadata = embedded(
            "ConsumerProtocolSubscription", 1, Topics=[topic], UserData=self.rng.randbytes(8)
        )
        return client.send(
            "JoinGroup",
            9 if instance else 3,
            GroupId=self.group,
            SessionTimeoutMs=LONG_MS,
            RebalanceTimeoutMs=LONG_MS,
            MemberId=member_id,
            GroupInstanceId=instance,
            ProtocolType="consumer",
            Protocols=[{"Name": "range", "Metadata": metadata}],
        )

    def commit_as(self, who: str, epoch: int, **member: Any) -> Observations:
        broker, topic, offset = self.broker, self.rng.choice(self.topics), self.rng.randrange(1000)
        member["GenerationIdOrMemberEpoch"] = epoch
        if self.chance(0.7):
            yield Observation(
                f"OffsetCommit by {who}",
                broker.commit(self.group, topic, offset, **member),
                topic[0],
            )
            return
        name = broker.transactional_id
        producer = broker.init_producer(name)
        outcome = broker.commit_in_transaction(
            name, producer, 5, GroupId=self.group, Topics=offset_topics(topic, offset), **member
        )
        broker.end_transaction(name, producer, outcome == "NONE")
        broker.transaction_state(name)
        yield Observation(f"TxnOffsetCommit by {who}", outcome, topic[0])

    def fetch_offsets_as(self, who: str, epoch: int, member_id: str) -> Observations:
        request = {
            "GroupId": self.group,
            "MemberId": member_id,
            "MemberEpoch": epoch,
            "Topics": None,
        }
        result = self.broker.call("OffsetFetch", 9, Groups=[request]).Groups[0]
        yield Observation(f"OffsetFetch by {who}", error(result), read_only=True)

    def administer(self) -> Observations:
        broker, topic = self.broker, self.rng.choice(self.topics)
        match self.pick({"DeleteGroups": 1, "OffsetDelete": 1, "commit": 1, "OffsetFetch": 2}):
            case "DeleteGroups":
                result = broker.call("DeleteGroups", 2, GroupsNames=[self.group]).Results[0]
                yield Observation("DeleteGroups", error(result))
            case "OffsetDelete":
                response = broker.call(
                    "OffsetDelete", 0, GroupId=self.group, Topics=offset_topics(topic, 0)
                )
                result = response.Topics[0].Partitions[0] if succeeded(response) else response
                yield Observation("OffsetDelete", error(result), topic[0])
            case "commit":
                yield from self.commit_as("no member", -1)
            case "OffsetFetch":
                yield Observation("OffsetFetch", broker.committed(self.group, topic), topic[0])
