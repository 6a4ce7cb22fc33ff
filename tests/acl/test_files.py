"""What users_file and password_file do to the users, at a start and when an edit reaches the cluster."""

import pytest
from msgspec.structs import replace

from nodedb_node.acl import files
from nodedb_node.acl.files import LocalUserState, UserHistory
from nodedb_node.config import ClientsSection
from nodedb_node.errors import StartError
from tests.control.access_stage import QuickHasher
from workers.acl import initial, rules, user
from workers.acl.passwords import Argon2Hasher, sha256


class Cluster:
    """Users and their history, with nodes that commit their edits at once."""

    def __init__(self, folder):
        self.folder, self.records, self.history, self.states = folder, {}, UserHistory(), {}

    def start(self, node=1, **texts):
        for name, text in texts.items():
            (self.folder / name).write_text(text)
        clients = ClientsSection(**{name: str(self.folder / name) for name in texts})
        state = replace(self.states.get(node, LocalUserState()), history=self.history, pending=())
        configured = initial.read_configured_users(clients, state.users_file_digest, lambda _: QuickHasher())
        self.states[node] = files.note_files(state, configured, files.has_no_password(self.records.get(b"default")))
        self.records, self.history, _ = files.apply_edits(self.records, self.history, self.states[node].pending)

    def set_user(self, name, *words):
        self.records[name] = user.encode(rules.apply_rules(user.decode(self.records[name]), words, QuickHasher()))

    def has(self, name, password):
        return user.decode(self.records[name]).passwords == (sha256(password),)


@pytest.fixture
def cluster(tmp_path):
    return Cluster(tmp_path)


def test_a_new_password_changes_nothing_else(cluster):
    cluster.start(password_file="one")
    cluster.set_user(b"default", b"off", b"-@all")
    cluster.start(password_file="two")
    assert user.decode(cluster.records[b"default"]).acl_list_line().startswith(b"user default off")
    assert cluster.has(b"default", b"two")


def test_new_rules_keep_a_rotated_password_and_a_new_password_revives_nobody(cluster):
    cluster.start(users_file="user ann on >one ~a\nuser bob on >one")
    cluster.set_user(b"ann", b"resetpass", b">rotated")
    del cluster.records[b"bob"]
    cluster.start(users_file="user ann on >one ~b\nuser bob on >two")
    assert cluster.has(b"ann", b"rotated") and b"~b" in user.decode(cluster.records[b"ann"]).acl_list_line()
    assert b"bob" not in cluster.records


def test_new_rules_revive_and_enable_nobody_but_a_changed_switch_acts(cluster):
    cluster.start(users_file="user ann on >one ~a\nuser bob on >one ~a")
    cluster.set_user(b"ann", b"off")
    del cluster.records[b"bob"]
    for switch, is_enabled in ("on", False), ("off", False), ("on", True):
        cluster.start(users_file=f"user ann {switch} >one ~b\nuser bob {switch} >one ~b")
        assert user.decode(cluster.records[b"ann"]).enabled == is_enabled and b"bob" not in cluster.records
    cluster.start(node=2, users_file="user bob on >one ~c")
    assert b"bob" not in cluster.records, "the line is new only on that node"


@pytest.mark.parametrize("other_line", ["", "user ann on >one"])
def test_a_line_that_password_file_has_overridden_acts_only_if_it_changes(cluster, other_line):
    cluster.start(users_file="user default on nopass +@all", password_file="one")
    cluster.start(users_file=f"user default on nopass +@all\n{other_line}")
    assert cluster.has(b"default", b"one")
    cluster.start(users_file="user default on >two +@all")
    assert cluster.has(b"default", b"two")


def test_a_file_that_is_older_than_a_command_does_not_undo_it(cluster, monkeypatch):
    def command(wall_ms, change):
        before = dict(cluster.records)
        change()
        cluster.history = cluster.history.with_command(before, cluster.records, wall_ms)

    def start(written_ms, node=1, **texts):
        monkeypatch.setattr(initial, "_changed_ms", lambda _: written_ms)
        cluster.start(node, **texts)

    for node in 1, 2:
        start(1, node, password_file="one", users_file="user ann on >one ~a")
    cluster.records[b"temporary"] = user.encode(user.User(b"temporary"))
    command(3, lambda: cluster.records.pop(b"temporary"))
    command(3, lambda: cluster.set_user(b"default", b"resetpass", b">three"))
    command(3, lambda: cluster.set_user(b"ann", b"resetpass", b">three"))
    start(2, password_file="stolen", users_file="user ann off >stolen ~a\nuser temporary on >one")
    assert cluster.has(b"default", b"three") and cluster.has(b"ann", b"three") and b"temporary" not in cluster.records
    assert not user.decode(cluster.records[b"ann"]).enabled, "no command has changed that"
    start(5, password_file="five")
    start(4, node=2, password_file="four")
    assert cluster.has(b"default", b"five")
    start(7, users_file="")
    start(6, node=2, users_file="user ann on >six ~b")
    assert b"ann" not in cluster.records


def test_a_line_without_passwords_does_not_open_default(cluster):
    cluster.start(password_file="one")
    cluster.start(users_file="user default on +@all")
    assert cluster.has(b"default", b"one")
    cluster.start(users_file="user default on nopass +@all")
    assert files.has_no_password(cluster.records[b"default"])


def test_an_edit_acts_once_and_its_author_can_go_back(cluster):
    for node, password in (1, "one"), (2, "one"), (1, "two"), (1, "one"), (2, "two"):
        cluster.start(node, password_file=password)
    assert cluster.has(b"default", b"one"), "node 2 is only behind"


def test_a_removed_line_can_be_added_again_but_not_by_a_node_that_is_behind(cluster):
    line = "user ann on >one"
    for node, text in (1, ""), (2, ""), (1, line), (1, ""), (2, line):
        cluster.start(node, users_file=text)
    assert b"ann" not in cluster.records
    cluster.start(1, users_file=line)
    assert cluster.has(b"ann", b"one")


def test_a_start_without_the_settings_changes_nothing_and_neither_does_the_next(cluster):
    texts = {"password_file": "one", "users_file": "user ann on >one\nuser bob on >one"}
    cluster.start(**texts)
    cluster.set_user(b"default", b"resetpass", b">rotated")
    del cluster.records[b"bob"]
    before = dict(cluster.records)
    for names in (), texts, ["users_file"], texts, ["password_file"], texts:
        cluster.start(**{name: texts[name] for name in names})
        assert cluster.records == before


def test_users_of_an_older_version_take_the_password_but_only_later_edits_of_the_users_file(cluster):
    cluster.states[1] = LocalUserState(adopts_users_file=True)
    cluster.records = {b"ann": user.encode(user.User(b"ann"))}
    cluster.start(users_file="user ann on >one\nuser deleted on >one", password_file="one")
    assert cluster.records.keys() == {b"ann", b"default"} and cluster.has(b"default", b"one")
    cluster.start(users_file="user deleted on >one", password_file="one")
    assert cluster.records.keys() == {b"default"}


def test_a_users_file_may_be_missing_once_it_has_been_read(tmp_path):
    clients = ClientsSection(users_file=str(tmp_path / "none"))
    assert initial.read_configured_users(clients, b"known", Argon2Hasher).keeps_users_file
    with pytest.raises(StartError, match="cannot be read"):
        initial.read_configured_users(clients, b"", Argon2Hasher)


def test_nodes_of_a_cluster_hash_a_files_password_alike():
    hashes = [Argon2Hasher(context).hash(b"one") for context in (b"c ann", b"c ann", b"c bob")]
    assert hashes[0] == hashes[1] != hashes[2] and Argon2Hasher().matches(b"one", hashes[0])


def test_an_outdated_line_creates_no_user_with_a_replaced_password(cluster, tmp_path):
    (old := tmp_path / "old").write_text("user bob on >one")
    outdated = initial.read_configured_users(ClientsSection(users_file=str(old)), b"", lambda _: QuickHasher())
    outdated = replace(outdated, entries={key: replace(one, wall_ms=1) for key, one in outdated.entries.items()})
    cluster.states[1] = LocalUserState(is_joining=True)
    cluster.start(users_file="user bob on >one")
    cluster.start(users_file="user bob on >two")
    pending = files.note_files(LocalUserState(), outdated, is_open=True).pending
    assert b"bob" not in files.apply_edits(cluster.records, cluster.history, pending).users
