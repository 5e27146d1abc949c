"""Members with the consumer protocol (KIP-848), and a static member with the classic protocol.

Each topic has one subscriber at a time, so the target assignment does not depend on the assignor.
"""

from dataclasses import dataclass, field
from typing import Any

from client import LONG_MS, error, succeeded, unique
from model import Observation, Observations, Operations
from wire import Message

from .group import GroupModel


@dataclass
class Member:
    number: int
    instance: str | None
    id: str = field(default_factory=lambda: unique("member"))
    previous_id: str = "unknown"
    epoch: int = 0
    previous_epoch: int = 0
    topics: list[str] = field(default_factory=list)
    owned: list[Message] = field(default_factory=list)


class Consumer(GroupModel):
    def set_up(self) -> None:
        super().set_up()
        self.members = [
            Member(number, instance) for number, instance in enumerate((None, None, "a"))
        ]
        self.classic_ids: list[str] = []

    def operations(self) -> Operations:
        return {
            self.heartbeat: 6,
            self.subscribe: 4,
            self.rejoin: 0.25,
            self.leave: 1,
            self.commit: 3.5,
            self.fetch_offsets: 1,
            self.administer: 2,
            self.join_classic: 0.7,
        }

    def step(self) -> Observations:
        self.member = member = self.rng.choice(self.members)
        role = self.pick(
            {
                "member": 8,
                "zombie": 1,
                "member with a future epoch": 1,
                "member with an old epoch": 2,
            }
        )
        role = role if member.epoch else "newcomer"
        self.member_id = member.previous_id if role == "zombie" else member.id
        self.epoch = member.epoch + 1000 * role.endswith("future epoch")
        if role.endswith("old epoch"):
            self.epoch = max(member.epoch - self.rng.randint(1, 3), 1)
            if self.epoch == member.previous_epoch:
                role = "member with its previous epoch"
            elif member.previous_epoch == 0 and member.previous_id != "unknown":
                role = "successor with an inherited epoch"
        self.kind = "static" if member.instance else "dynamic"
        self.who = f"{self.kind} {role}"
        return super().step()

    def request(self, member_id: str, epoch: int, **values: Any) -> Message:
        return self.broker.call(
            "ConsumerGroupHeartbeat",
            1,
            GroupId=self.group,
            MemberId=member_id,
            MemberEpoch=epoch,
            RebalanceTimeoutMs=LONG_MS,
            **values,
        )

    def heartbeat(self, topics: list[str] | None = None) -> Observations:
        member, label = self.member, f"heartbeat by {self.who}"
        topics = member.topics if topics is None else topics
        response = self.request(
            self.member_id,
            self.epoch,
            InstanceId=member.instance,
            # Kafka can mistake the subscriptions for equal if some are empty.
            SubscribedTopicNames=[*topics, f"missing-{member.number}"],
            TopicPartitions=member.owned if self.epoch else [],
        )
        yield Observation(label, error(response), (member.number, [it[0] for it in topics]))
        if succeeded(response):
            if response.MemberEpoch != member.epoch:
                member.previous_epoch = member.epoch
            member.epoch, member.topics = response.MemberEpoch, topics
            member.owned = response.Assignment.TopicPartitions
            owned = [self.topics[self.broker.topic_ids.index(it.TopicId)][0] for it in member.owned]
            yield Observation(
                f"assignment after {label}", (member.epoch, sorted(owned)), member.number
            )

    def subscribe(self) -> Observations:
        taken = [topic for it in self.members if it is not self.member for topic in it.topics]
        return self.heartbeat([it for it in self.topics if self.chance(0.6) and it not in taken])

    def rejoin(self) -> Observations:
        if self.epoch:
            self.member_id, self.epoch, self.who = (
                self.member.id,
                0,
                f"rejoining {self.kind} member",
            )
        return self.heartbeat()

    def leave(self) -> Observations:
        member = self.member
        temporarily = member.instance is not None and self.chance(0.7)
        response = self.request(
            self.member_id, -2 if temporarily else -1, InstanceId=member.instance
        )
        yield Observation(
            f"{'temporary ' * temporarily}leave by {self.who}", error(response), member.number
        )
        if succeeded(response):
            topics = member.topics if temporarily else []
            self.members[member.number] = Member(
                member.number, member.instance, previous_id=member.id, topics=topics
            )

    def commit(self) -> Observations:
        return self.commit_as(self.who, self.epoch, MemberId=self.member_id)

    def fetch_offsets(self) -> Observations:
        return self.fetch_offsets_as(self.who, self.epoch, self.member_id)

    def join_classic(self) -> Observations:
        # This member stays, because Kafka converts a group back when only classic members remain.
        self.request("anchor", 0, SubscribedTopicNames=["missing-anchor"], TopicPartitions=[])
        known = zip(("current", "replaced"), reversed(self.classic_ids), strict=False)
        role, member_id = self.rng.choice([("new", ""), *known])
        response = self.send_join(self.broker, "missing", member_id, "b").receive()
        yield Observation(f"JoinGroup by {role} static classic member", error(response))
        if role == "new":
            self.classic_ids.append(response.MemberId)
