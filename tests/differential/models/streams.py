"""A streams group (KIP-1071) whose source topic appears, grows and disappears.

Assignors may choose different owners, so the model lets the group converge, and then compares the
set of assigned tasks and the number of tasks per member. Epoch numbers are not compared.
"""

from dataclasses import dataclass, field
from typing import Any

from client import LONG_MS, error, poll, succeeded, unique
from model import Observation, Observations, Operations
from wire import Message

from .group import GroupModel

TASK_FIELDS = ("ActiveTasks", "StandbyTasks", "WarmupTasks")
MISSING_INTERNAL_TOPICS = 3
TASK = [{"SubtopologyId": "0", "Partitions": [0]}]
INVALID_JOINS: dict[str, dict[str, Any]] = {
    "no member id": {"MemberId": ""},
    "no group id": {"GroupId": ""},
    "an empty instance id": {"InstanceId": ""},
    "an empty rack": {"RackId": ""},
    "no rebalance timeout": {"RebalanceTimeoutMs": -1},
    "no topology": {"Topology": None},
    "null tasks": {"StandbyTasks": None},
    "owned tasks": {"ActiveTasks": TASK},
    "epoch -3": {"MemberEpoch": -3},
    "epoch -2 and no instance id": {"MemberEpoch": -2},
    "a topology and epoch 1": {"MemberEpoch": 1},
    "an internal source topic": {
        "Topology": {"Subtopologies": [{"SourceTopics": ["__consumer_offsets"]}]}
    },
    "an invalid topic name": {"Topology": {"Subtopologies": [{"SourceTopics": ["a b"]}]}},
    "a source pattern": {"Topology": {"Subtopologies": [{"SourceTopicRegex": ["a.*"]}]}},
}


@dataclass
class Member:
    id: str = field(default_factory=lambda: unique("member"))
    epoch: int = 0
    tasks: dict[str, list[Message]] = field(default_factory=lambda: {it: [] for it in TASK_FIELDS})
    status: list[int] = field(default_factory=list)

    def active_tasks(self) -> list[tuple[str, int]]:
        return [
            (it.SubtopologyId, partition)
            for it in self.tasks["ActiveTasks"]
            for partition in it.Partitions
        ]


class Streams(GroupModel):
    steps = 100

    def set_up(self) -> None:
        super().set_up()
        self.source, self.changelog = unique("source"), unique("changelog")
        self.topics = [self.source, *self.broker.topics]
        self.members = [Member() for _ in range(3)]
        changelogs = [{"Name": self.changelog}] if self.chance(0.4) else []
        self.topology = {
            "Subtopologies": [
                {
                    "SubtopologyId": "0",
                    "SourceTopics": [self.source],
                    "StateChangelogTopics": changelogs,
                },
                {"SubtopologyId": "1", "SourceTopics": [self.broker.topics[0]]},
            ]
        }
        if self.chance(0.7):
            self.broker.create_topic(self.source, 2)

    def tear_down(self) -> None:
        for member in self.joined():
            self.request(member.id, -1)
        self.broker.delete_topics(self.source, self.changelog)

    def operations(self) -> Operations:
        return {
            self.heartbeat: 5,
            self.leave: 1.5,
            self.invalid_join: 1,
            self.change_source: 0.4,
            self.commit: 3,
            self.fetch_offsets: 1,
            self.describe: 2,
            self.administer: 2,
        }

    def step(self) -> Observations:
        self.number = self.rng.randrange(len(self.members))
        self.member = member = self.members[self.number]
        role = self.pick({"member": 8, "zombie": 1, "member with a future epoch": 1})
        self.who = role if member.epoch else "newcomer"
        self.member_id = "unknown" if self.who == "zombie" else member.id
        self.epoch = member.epoch + 1000 * self.who.endswith("epoch")
        return super().step()

    def joined(self) -> list[Member]:
        return [it for it in self.members if it.epoch]

    def request(self, member_id: str, epoch: int, **values: Any) -> Message:
        request: dict[str, Any] = {
            "GroupId": self.group,
            "MemberId": member_id,
            "MemberEpoch": epoch,
        }
        if epoch == 0:
            request.update(
                Member().tasks,
                RebalanceTimeoutMs=LONG_MS,
                Topology=self.topology,
                ProcessId=member_id,
                ClientTags=[],
            )
        return self.broker.call("StreamsGroupHeartbeat", 0, **request | values)

    def adopt(self, member: Member, response: Message) -> bool:
        """Returns whether the response changed the member."""
        assert succeeded(response), response
        before = member.epoch, sorted(member.active_tasks())
        member.epoch = response.MemberEpoch
        member.status = sorted(it.StatusCode for it in response.Status or [])
        if response.ActiveTasks is not None:
            member.tasks = {it: response[it] for it in TASK_FIELDS}
        tasks = [task for it in self.joined() for task in it.active_tasks()]
        assert len(tasks) == len(set(tasks)), f"a task has two owners: {self.members}"
        return before != (member.epoch, sorted(member.active_tasks()))

    def converge(self, event: str) -> Observations:
        members = self.joined()

        def is_stable() -> bool:
            changes = [self.adopt(it, self.request(it.id, it.epoch, **it.tasks)) for it in members]
            return not any(changes) and all(
                MISSING_INTERNAL_TOPICS not in it.status for it in members
            )

        # A round without changes can still acknowledge a revocation, which frees tasks.
        poll(lambda: is_stable() and is_stable())
        tasks = [it.active_tasks() for it in members]
        yield Observation(f"status after {event}", [it.status for it in members])
        yield Observation(
            f"tasks after {event}", sorted(task for it in tasks for task in it), read_only=True
        )
        yield Observation("tasks per member", sorted(map(len, tasks)), read_only=True)

    def heartbeat(self) -> Observations:
        shuts_down = self.chance(0.03)
        who = self.who if self.joined() else "first member"
        label = f"{'shutdown request' if shuts_down else 'heartbeat'} by {who}"
        response = self.request(self.member_id, self.epoch, ShutdownApplication=shuts_down)
        yield Observation(label, error(response), self.number)
        if succeeded(response) and (self.adopt(self.member, response) or shuts_down):
            yield from self.converge(label)

    def leave(self) -> Observations:
        response = self.request(self.member_id, -1)
        yield Observation(f"leave by {self.who}", error(response), self.number)
        if succeeded(response):
            self.members[self.number] = Member()
            yield from self.converge("a leave")

    def invalid_join(self) -> Observations:
        problem, values = self.rng.choice(list(INVALID_JOINS.items()))
        yield Observation(f"join with {problem}", error(self.request("invalid", 0, **values)))

    def change_source(self) -> Observations:
        if not succeeded(self.broker.metadata(self.source)):
            self.broker.create_topic(self.source, 2)
            return self.converge("creating the source topic")
        if self.chance(0.6):
            self.broker.add_partition(self.source)
            return self.converge("adding a partition")
        self.broker.delete_topics(self.source)
        self.broker.await_metadata()
        return self.converge("deleting the source topic")

    def commit(self) -> Observations:
        return self.commit_as(self.who, self.epoch, MemberId=self.member_id)

    def fetch_offsets(self) -> Observations:
        return self.fetch_offsets_as(self.who, self.epoch, self.member_id)

    def describe(self) -> Observations:
        group = self.broker.call("StreamsGroupDescribe", 0, GroupIds=[self.group]).Groups[0]
        outcome = (group.GroupState, len(group.Members)) if succeeded(group) else error(group)
        yield Observation("StreamsGroupDescribe", outcome, read_only=True)
        if succeeded(group):
            subtopologies = group.Topology and group.Topology.Subtopologies
            changelogs = subtopologies and {
                it.SubtopologyId: [topic.Partitions for topic in it.StateChangelogTopics]
                for it in subtopologies
            }
            yield Observation(
                f"changelog partitions in {group.GroupState}", changelogs, read_only=True
            )
