"""Members that share the partitions of a topic, whatever the client."""
import contextlib
import sys
import time
from concurrent.futures import ThreadPoolExecutor

PARTITIONS = 4


class Lacking(Exception):
    """The client has no such feature."""


def poll_and_commit(member):
    records = member.poll()
    member.read = getattr(member, "read", []) + [value for _, _, _, value in records]
    if records:
        member.commit({partition: offset + 1 for partition, offset, _, _ in records})


def poll_until(is_settled, *members, seconds=60):
    """Polls each member and commits what it has read. Members take turns, unless their client needs concurrent polls."""
    deadline = time.monotonic() + seconds
    while not is_settled():
        if time.monotonic() > deadline:
            raise TimeoutError("the group does not settle")
        if getattr(members[0], "needs_concurrent_polls", False):
            with ThreadPoolExecutor() as pool:
                list(pool.map(poll_and_commit, members))
        else:
            for member in members:
                poll_and_commit(member)


def calm(member):
    """A member may have its partitions a moment before it has been told so."""
    end = time.monotonic() + 1
    poll_until(lambda: time.monotonic() > end, member)


def read(member, count):
    """Reads that many records, and commits them."""
    member.read = []
    poll_until(lambda: len(member.read) >= count, member)


@contextlib.contextmanager
def joined(member):
    """While a group has a member."""
    try:
        poll_until(member.partitions, member)
        yield
    finally:
        member.close()


class Members:
    def __init__(self, client, bootstrap, name):
        self._client = client
        self._bootstrap = bootstrap
        self._name = name

    def _produce(self, topic, first, count):
        self._client.produce(self._bootstrap, topic, "none", [(b"k%d" % i, b"%d" % i) for i in range(first, first + count)])

    def _topic(self, suffix):
        topic = f"{self._name}-{suffix}"
        self._client.create(self._bootstrap, topic, PARTITIONS)
        return topic

    def _rebalance(self, suffix, protocol):
        """One member, then two, then one: each record is read once, by whoever has its partition."""
        topic = self._topic(suffix)

        def join():
            return self._client.Member(self._bootstrap, topic, topic, protocol)

        first = join()
        self._produce(topic, 0, 200)
        poll_until(lambda: len(getattr(first, "read", [])) >= 200, first)
        second = join()
        poll_until(lambda: first.partitions() == second.partitions() == 2, first, second)
        revoked = first.revoked
        self._produce(topic, 200, 200)
        second.read = []
        poll_until(lambda: len(first.read) + len(second.read) >= 400, first, second)
        second.close()
        poll_until(lambda: first.partitions() == PARTITIONS, first)
        self._produce(topic, 400, 200)
        poll_until(lambda: len(first.read) + len(second.read) >= 600, first)
        first.close()
        different = len(set(first.read) | set(second.read))
        return f"{different} records, some of them by the second member {len(second.read) > 0}, {revoked} partitions revoked for it"

    def _static_member(self, suffix, protocol):
        """A member that comes back under its instance id gets its partitions without a rebalance, and fences the one before."""
        topic = self._topic(suffix)

        def join(instance):
            return self._client.Member(self._bootstrap, topic, topic, protocol, instance)

        first, second = join("one"), join("two")
        poll_until(lambda: first.partitions() == second.partitions() == 2, first, second)
        calm(first)
        rebalances, partitions = first.rebalances, second.assignment()
        second.close()
        back = join("two")
        poll_until(lambda: back.partitions() == 2, first, back)
        calm(first)
        seen = f"the same partitions {back.assignment() == partitions}, rebalances {first.rebalances - rebalances}"
        other = join("two")
        try:
            poll_until(lambda: False, other, back, seconds=10)
        except Exception as error:
            return f"{seen}, another with its id: {self._client.name_of(error)}"
        finally:
            for member in (first, back, other):
                self._leave(member)

    def _leave(self, member):
        """A member that has been fenced may not even leave."""
        try:
            member.close()
        except Exception as error:
            print(f"a member leaves with {self._client.name_of(error)}", file=sys.stderr)

    def classic_group(self):
        return self._rebalance("classic", "classic")

    def static_member(self):
        return self._static_member("static", "classic")

    def cooperative_group(self):
        return self._rebalance("cooperative", "cooperative")

    def consumer_protocol(self):
        return self._rebalance("consumer", "consumer")

    def consumer_protocol_static(self):
        return self._static_member("consumer-static", "consumer")

    def _share(self, suffix):
        """A topic, and a share group of its name that begins with the first record."""
        if not hasattr(self._client, "ShareMember"):
            raise Lacking
        topic = f"{self._name}-{suffix}"
        self._client.create(self._bootstrap, topic, 1)
        self._client.set_config(self._bootstrap, "GROUP", topic, "share.auto.offset.reset", "earliest")
        return topic

    def _take(self, topic, count, acknowledge):
        member = self._client.ShareMember(self._bootstrap, topic, topic)
        seen = member.take(count, acknowledge)
        member.close()
        return seen

    def share_group(self):
        """Ten records: one is released and comes again, one is rejected and does not; another consumer gets what is new."""
        topic = self._share("share")
        self._produce(topic, 0, 10)
        seen = self._take(topic, 11, lambda value, is_again: "ACCEPT" if is_again else {b"3": "RELEASE", b"4": "REJECT"}.get(value, "ACCEPT"))
        self._produce(topic, 10, 2)
        seen += self._take(topic, 2, lambda value, is_again: "ACCEPT")
        return b" ".join(seen).decode()

    def share_dead_letters(self):
        """Three records: one is rejected and one is released until its deliveries are used up; returns what the dead-letter queue has then."""
        topic = self._share("share-dead")
        queue = f"dlq.{topic}"
        self._client.create(self._bootstrap, queue, 1)
        self._client.set_config(self._bootstrap, "TOPIC", queue, "errors.deadletterqueue.group.enable", "true")
        self._client.set_config(self._bootstrap, "GROUP", topic, "errors.deadletterqueue.topic.name", queue)
        self._client.set_config(self._bootstrap, "GROUP", topic, "errors.deadletterqueue.copy.record.enable", "true")
        self._produce(topic, 0, 3)
        self._take(topic, 7, lambda value, is_again: {b"1": "REJECT", b"2": "RELEASE"}.get(value, "ACCEPT"))
        letters = self._client.Member(self._bootstrap, queue, queue)
        read(letters, 2)
        letters.close()
        return b" ".join(letters.read).decode()
