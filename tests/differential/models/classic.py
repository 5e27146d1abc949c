"""Dynamic and static members of a classic group, whose JoinGroup requests can stay pending."""

from dataclasses import dataclass

from client import Client, error, succeeded
from model import Observation, Observations, Operations

from .group import GroupModel


@dataclass
class Member:
    number: int
    instance: str | None
    client: Client
    id: str = ""
    previous_id: str = ""
    generation: int = -1


class Classic(GroupModel):
    def set_up(self) -> None:
        super().set_up()
        self.members = [
            Member(number, instance, Client(self.broker.port))
            for number, instance in enumerate((None, None, "a", "b"))
        ]
        self.state = self.describe()

    def operations(self) -> Operations:
        return {
            self.join: 8,
            self.sync: 3,
            self.heartbeat: 2,
            self.commit: 3,
            self.leave: 1,
            self.administer: 2,
        }

    def step(self) -> Observations:
        self.member = member = self.rng.choice(self.members)
        role = self.pick({"member": 15, "zombie": 3, "member with an old generation": 2})
        self.member_id = member.previous_id if role == "zombie" else member.id
        self.identity = {"MemberId": self.member_id, "GroupInstanceId": member.instance}
        self.generation = max(member.generation - role.endswith("generation"), -1)
        kind = "static" if member.instance else "dynamic"
        self.who = f"{kind} {role if self.member_id else 'newcomer'} in {self.state[0]}"
        return super().step()

    def describe(self) -> tuple[str, int]:
        group = self.broker.call("DescribeGroups", 5, Groups=[self.group]).Groups[0]
        return group.GroupState, len(group.Members)

    def collect_joins(self, label: str) -> Observations:
        self.state = self.describe()
        patience = 0.15 if self.state[0] == "PreparingRebalance" else 10
        joined = []
        for member in self.members:
            if member.client.in_flight and member.client.has_response(patience):
                response = member.client.receive()
                joined.append((member.number, error(response), response.GenerationId))
                if error(response) in ("NONE", "UNKNOWN_MEMBER_ID"):
                    new_id = response.MemberId if succeeded(response) else ""
                    if new_id != member.id:
                        member.previous_id = member.id
                    member.id, member.generation = new_id, response.GenerationId
        yield Observation(label, (self.state, joined), self.member.number)

    def join(self) -> Observations:
        member, restarts = self.member, self.chance(0.12)
        if member.client.in_flight:
            return
        self.send_join(
            member.client, self.topics[0], "" if restarts else self.member_id, member.instance
        )
        # No request reveals that a known member has rejoined during a rebalance.
        for seconds in (0.02, 0.1, 0.3):
            if member.client.has_response(seconds) or self.describe() != self.state:
                break
        yield from self.collect_joins(f"JoinGroup by {'restarted ' * restarts}{self.who}")

    def sync(self) -> Observations:
        clients = [
            Client(self.broker.port).send(
                "SyncGroup",
                3,
                GroupId=self.group,
                GenerationId=it.generation,
                MemberId=it.id,
                GroupInstanceId=it.instance,
            )
            for it in self.members
        ]
        outcomes = [error(it.receive()) if it.has_response(3) else "pending" for it in clients]
        yield Observation(f"SyncGroup by all in {self.state[0]}", outcomes)
        yield from self.collect_joins("state after SyncGroup")

    def heartbeat(self) -> Observations:
        response = self.broker.call(
            "Heartbeat", 4, GroupId=self.group, GenerationId=self.generation, **self.identity
        )
        yield Observation(f"Heartbeat by {self.who}", error(response), self.member.number)

    def commit(self) -> Observations:
        yield from self.commit_as(self.who, self.generation, **self.identity)
        yield from self.compare_state()

    def administer(self) -> Observations:
        yield from super().administer()
        yield from self.compare_state()

    def compare_state(self) -> Observations:
        self.state = self.describe()
        yield Observation("DescribeGroups", self.state)

    def leave(self) -> Observations:
        response = self.broker.call("LeaveGroup", 5, GroupId=self.group, Members=[self.identity])
        result = response.Members[0] if succeeded(response) else response
        yield Observation(f"LeaveGroup by {self.who}", error(result), self.member.number)
        yield from self.collect_joins(f"state after LeaveGroup by {self.who}")
