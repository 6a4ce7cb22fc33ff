"""The order of changes: done when every serving worker has it, nobody welcome before that."""

from nodedb_node.acl.denials import ENTRIES_MAX, AclLog
from nodedb_node.acl.distribution import OutgoingMessage, UserDistributor
from nodedb_node.acl.messages import AclLogEntry, ChangeUsersReply, UsersUpdate


class Desk:
    """A distribution with one user."""

    def __init__(self) -> None:
        self.distribution = UserDistributor({b"a": b"1"}, 7, True)

    def change(self, worker: int, request: int) -> list[OutgoingMessage]:
        letters = self.distribution.broadcast([(b"b", b"2")], [], True)
        return letters + self.distribution.acknowledge_when_enforced(worker, request)

    def serving(self, *workers: int) -> Desk:
        for worker in workers:
            self.distribution.on_worker_start(worker)
            assert OutgoingMessage(worker, None) in self.distribution.on_worker_ack(worker, self.distribution.version)
        return self


def test_a_new_worker_gets_everything_and_is_welcome_when_it_has_it() -> None:
    distribution = Desk().distribution
    assert distribution.on_worker_start(1) == [OutgoingMessage(1, UsersUpdate(7, True, [(b"a", b"1")], [], True))]
    assert distribution.on_worker_ack(1, 7) == [OutgoingMessage(1, None)]
    assert distribution.on_worker_ack(1, 7) == []


def test_a_change_is_answered_when_every_serving_worker_has_it() -> None:
    desk = Desk().serving(1, 2)
    desk.distribution.on_worker_start(3)  # recovers still: told, but not waited for
    letters = desk.change(1, 50)
    assert [letter.worker for letter in letters] == [1, 2, 3]
    assert desk.distribution.on_worker_ack(1, 8) == []
    assert desk.distribution.on_worker_ack(2, 8) == [OutgoingMessage(1, ChangeUsersReply(True), 50)]


def test_a_late_worker_is_welcomed_behind_the_change() -> None:
    desk = Desk().serving(1)
    desk.distribution.on_worker_start(2)
    desk.change(1, 50)
    assert desk.distribution.on_worker_ack(1, 8) == [OutgoingMessage(1, ChangeUsersReply(True), 50)]
    assert desk.distribution.on_worker_ack(2, 7) == [
        OutgoingMessage(2, None)
    ]  # the ring holds the change before the welcome


def test_a_dead_worker_is_not_waited_for() -> None:
    desk = Desk().serving(1, 2)
    desk.change(1, 50)
    desk.distribution.on_worker_ack(1, 8)
    assert desk.distribution.on_worker_exit(2) == [OutgoingMessage(1, ChangeUsersReply(True), 50)]


def test_who_asked_and_died_is_not_answered() -> None:
    desk = Desk().serving(1, 2)
    desk.change(1, 50)
    desk.distribution.on_worker_ack(2, 8)
    assert desk.distribution.on_worker_exit(1) == []


def test_nobody_is_welcome_before_the_configuration_is_brought_in() -> None:
    desk = Desk()
    desk.distribution.is_settled = False
    desk.distribution.on_worker_start(1)
    assert desk.distribution.on_worker_ack(1, 7) == []
    desk.distribution.on_worker_start(2)
    desk.distribution.is_settled = True
    letters = desk.distribution.acknowledge_when_enforced(1, 50)
    assert letters == [OutgoingMessage(1, ChangeUsersReply(True), 50), OutgoingMessage(1, None)]
    assert desk.distribution.on_worker_ack(2, 7) == [OutgoingMessage(2, None)]


def denial(object: bytes, at_ms: int) -> AclLogEntry:
    return AclLogEntry("key", "toplevel", object, b"app", "id=1", at_ms)


def test_repetitions_within_a_minute_are_one_entry() -> None:
    denials = AclLog()
    for at_ms in (0, 30_000, 59_000):
        denials.add(denial(b"k", at_ms))
    denials.add(denial(b"other", 59_000))
    denials.add(denial(b"k", 70_000))
    assert [(entry.object, entry.count) for entry in denials.newest(10)] == [(b"k", 4), (b"other", 1)]
    denials.add(denial(b"k", 200_000))
    assert [entry.count for entry in denials.newest(10)] == [1, 4, 1]
    assert [(entry.number, entry.first_ms) for entry in denials.newest(10)] == [(2, 200_000), (0, 0), (1, 59_000)]


def test_the_log_of_denials_is_bounded() -> None:
    denials = AclLog()
    for number in range(2 * ENTRIES_MAX):
        denials.add(denial(b"%d" % number, 0))
    assert len(denials.newest(1 << 30)) == ENTRIES_MAX
    assert denials.newest(-1) == []
    denials.reset()
    assert denials.newest(10) == []
