"""A model of who may log in and which certificates count. It takes random steps on the nodes of access_stage.py.

Every password and key pattern is new, so the model only has to remember what was taken away. After each step, no node
that has received a removal may grant what it removed. After healing, all nodes must agree.
"""

import copy
import itertools
from collections import Counter, defaultdict
from contextlib import suppress
from typing import NamedTuple

from nodedb_node.membership import documents
from nodedb_node.metadata.security import AcknowledgeGeneration, ChangeRefused
from nodedb_node.metadata.securitycatalog import GENERATION, encode_state
from nodedb_node.transport.credentials.authority import SigningKey
from nodedb_node.transport.credentials.verify import ExpectedPeer, PeerIdentity, verify_peer
from tests.control.access_stage import NUMBERS, Log, Node
from workers.acl.passwords import sha256
from workers.acl.user import DEFAULT

NAMES = DEFAULT, b"ann", b"bob"
NODES_MAX = 4
ON, NOPASS, LOGIN = "on", "nopass", "any login"  # rights, beside hashes of passwords and key patterns
USER_STEPS = {"change_user": 10, "edit_files": 4, "mirror_users": 1, "regain_access": 1, "omit_files": 1}
CERTIFICATE_STEPS = {"issue": 3, "invalidate": 4, "withdraw_ca_key": 1, "rotate_ca": 0.3}
CLUSTER_STEPS = {"receive": 10, "forward": 12, "tick": 8, "catch_up": 6, "join": 3, "kill": 3, "restart": 8}
CLUSTER_STEPS |= {"partition": 2, "copy_directory": 1, "put_back": 1, "restore": 0.3, "heal": 1}


class Edit(NamedTuple):
    """An entry of a node's files that has changed. `old` and `new` are rights, or None where there is no entry."""

    name: bytes
    kind: str
    old: object
    new: object
    is_certain: bool  # it must take effect, which one that a join or an old copy brings need not
    written_ms: int


def rights_at(node, name):
    known = node.worker.users.get(name)
    if known is None:
        return {LOGIN} if node.worker.sql_user(name) else set()
    flags = {ON: known.enabled, NOPASS: known.nopass, LOGIN: True}
    patterns = (pattern.glob for pattern in known.selectors[0].patterns)
    return {*known.passwords, *patterns, *(flag for flag, is_set in flags.items() if is_set)}


class Model:
    def __init__(self, rng, folder, steps=USER_STEPS | CERTIFICATE_STEPS):
        self.rng, self.folder, self.steps, self.trace = rng, folder, steps | CLUSTER_STEPS, []
        self.log, self.numbers, self.done = Log(), itertools.count(1), Counter()
        self.nodes, self.all_nodes, self.copies, self.mirror = [], [], {}, None
        self.granted = defaultdict(set, {DEFAULT: {NOPASS}})  # by user, all passwords and patterns so far
        self.grants = Counter()  # by user, the number of orders that gave something
        self.removed = {}  # by (user, right), the version of the users that took it away
        self.lines, self.password = {}, ""  # the newest files: (password, pattern) by user, and that of `default`
        self.entries = {}  # by node, what its files say now
        self.open_edits = defaultdict(list)  # by node, the edits that the cluster may lack
        self.changed_ms = Counter()  # by user, the time of the latest command or edit
        self.reset_ms = Counter()  # by user, the time of the latest acknowledged command that took its passwords
        self.unlisted = set()  # the users whose line has once been removed
        self.taken = {}  # by a file's entry, the version of the users that surely has it
        self.certificates, self.invalid, self.keyless = [], set(), set()
        self.unshared = defaultdict(set)  # by node, its orders about certificates that the cluster may lack
        self._verdicts = {}
        for _ in range(rng.randrange(4)):
            self._edit_newest_files()
        self.nodes.append(self._new_node(self.log))
        self.restart(self.nodes[0])

    def run(self, count):
        try:
            for step in self.rng.choices(list(self.steps), list(self.steps.values()), k=count):
                node = self.rng.choice(self.nodes)
                self.trace.append(f"{step} at {int(node.id, 16)}")
                getattr(self, step)(node)
                self.check()
            self.heal(None)
        except AssertionError as error:
            error.add_note("\n".join(self.trace))
            raise
        finally:
            for node in self.all_nodes:
                node.catalog.close()

    def check(self):
        for node in self.nodes:
            if self._serves(node):
                version = max(node.knowledge.received[documents.USERS], node.knowledge.users_at_join)
                self._check_users(node, version, NAMES)
            for leaf in self.invalid:
                if leaf.serial in node.store.read().leaves and not self._accepts(node, leaf):
                    node.knowledge.refuses.add(leaf)
            for leaf in node.knowledge.refuses:
                assert not self._accepts(node, leaf), f"an invalid certificate is accepted again at {node.id[-2:]}"

    def _check_users(self, node, version, names):
        for name in names:
            for right in rights_at(node, name):
                removed_at = self.removed.get((name, right), version + 1)
                assert removed_at > version, f"{name} has the removed right {right!r} at {node.id[-2:]}"

    def _accepts(self, node, leaf):
        state = node.store.read()
        if self._verdicts.get(node, (None,))[0] is not state:
            self._verdicts[node] = state, {}
        verdicts = self._verdicts[node][1]
        if leaf not in verdicts:
            trust = node.authority.trust() if state.authorities else None
            verdict = trust and verify_peer([leaf.certificate], trust, self.log.now_s, ExpectedPeer(leaf.node_id))
            verdicts[leaf] = isinstance(verdict, PeerIdentity)
        return verdicts[leaf]

    def _serves(self, node):
        return node.worker is not None and node.worker.serves

    def _is_connected(self, node):
        return node.worker is not None and not node.is_cut_off

    def _new_node(self, log):
        self.all_nodes.append(node := Node(log, self.folder, next(self.numbers)))
        if self.rng.random() < 0.7:
            self._deploy_files(node)
        return node

    # ---- users ----

    def _fresh(self, name, is_password):
        """Returns a new password or key pattern, and the right that stands for it."""
        word = b"w%d" % next(self.numbers)
        self.granted[name].add(right := sha256(word) if is_password else word)
        return word, right

    def _grant(self, name, *rights):
        self.grants[name] += 1
        for right in rights:
            self.removed.pop((name, right), None)

    def _remove(self, name, rights):
        """Notes an acknowledged removal, unless a file's edit of that user may still take effect after it."""
        if all(edit.name != name for edits in self.open_edits.values() for edit in edits):
            self.done["removals"] += 1
            for right in rights:
                self.removed.setdefault((name, right), self.log.newest(documents.USERS))

    def change_user(self, node):
        if not self._serves(node):
            return
        name = self.rng.choice(NAMES)
        patterns = {right for right in self.granted[name] if isinstance(right, bytes)}
        passwords = self.granted[name] - patterns
        orders = [
            ([b"on", b">" + self._fresh(name, True)[0], b"~" + self._fresh(name, False)[0]], set()),
            ([b"resetpass", b">" + self._fresh(name, True)[0]], passwords),
            ([b"resetkeys"], patterns),
            ([b"off"], {ON}),
            ([], {*passwords, *patterns, ON, LOGIN}),
        ]
        words, taken_away = self.rng.choice(orders[: -1 if name == DEFAULT else None])
        if not taken_away and name == DEFAULT:
            words = [b"on"]
        if words:
            self._grant(name, LOGIN, *[ON] * (b"on" in words))
        elif name not in node.worker.users:
            taken_away -= {LOGIN}  # on a node without named users, the PostgreSQL port takes any name
        grants, had_edits = self.grants[name], any(self.open_edits.values())

        now_ms = self.changed_ms[name] = next(self.numbers)
        had_passwords = name in node.worker.users and node.worker.users[name].passwords

        def ended(is_done):
            if is_done and had_passwords and (not words or words[0] == b"resetpass"):
                self.reset_ms[name] = max(self.reset_ms[name], now_ms)
            if is_done and self.grants[name] == grants and not had_edits:
                self._remove(name, taken_away)

        self.trace.append(f"  {name} {words}")
        node.worker.change_user(name, words, now_ms, ended)
        node.run()

    def _edit_newest_files(self):
        name, chance = self.rng.choice(NAMES), self.rng.random()
        password, pattern = self._fresh(name, True)[0], self._fresh(name, False)[0]
        if name == DEFAULT and chance < 0.7:
            self.password = password
        elif name not in self.lines:
            self.lines[name] = password, pattern
        elif chance < 0.4:
            del self.lines[name]
            self.unlisted.add(name)
        else:
            self.lines[name] = self.rng.choice([(password, self.lines[name][1]), (self.lines[name][0], pattern)])

    def _deploy_files(self, node):
        entries, text = {}, ""
        for name, (password, pattern) in self.lines.items():
            entries[name, "rules"] = pattern
            text += f"user {name.decode()} on resetkeys ~{pattern.decode()}"
            if name != DEFAULT:
                entries[name, "password"] = sha256(password)
                text += f" >{password.decode()}"
            text += "\n"
        before, node.files = node.files, {"users_file": text}
        if self.password:
            entries[DEFAULT, "password"] = sha256(self.password)
            node.files["password_file"] = self.password.decode()
        node.written_ms |= {file: next(self.numbers) for file, _ in sorted(node.files.items() - before.items())}
        self.entries[node] = entries
        self.trace.append(f"  files of {int(node.id, 16)}: {node.files}")

    def edit_files(self, node):
        if self.rng.random() < 0.6:
            self._edit_newest_files()
        for reached in [node, *(other for other in self.nodes if self.rng.random() < 0.5)]:
            self._deploy_files(reached)

    def _note_edits(self, node):
        """An entry that has changed since the node's last start is an order, unless the cluster has taken it."""
        before, now = node.knowledge.entries, self.entries.get(node, {})
        if before is None:  # a join is no order, except to close a cluster that never had a password
            is_open = (DEFAULT, NOPASS) not in self.removed
            before = {key: right for key, right in now.items() if key != (DEFAULT, "password") or not is_open}
        for name, kind in before | now:
            old, new = before.get((name, kind)), now.get((name, kind))
            is_added_again = any(edit[:2] == (name, kind) and not edit.new for edit in self.open_edits[node])
            if old != new and (new not in self.taken or is_added_again):
                written_ms = node.written_ms["password_file" if (name, kind) == (DEFAULT, "password") else "users_file"]
                self.changed_ms[name] = max(self.changed_ms[name], written_ms)
                self.open_edits[node].append(Edit(name, kind, old, new, node.knowledge.entries is not None, written_ms))
                if new and kind == "rules" and (old not in self.taken or name in self.unlisted):  # it may be a new line
                    self._grant(name, new, ON, LOGIN, now.get((name, "password")))
                elif new and (kind == "rules" or written_ms > self.reset_ms[name]):  # an older file gives nothing back
                    self._grant(name, new)
        node.knowledge.entries = now

    def _close_edits(self, node):
        edits = self.open_edits.pop(node, [])
        for name, kind, old, new, is_certain, written_ms in edits:
            is_certain &= not new or written_ms >= self.changed_ms[name]
            others = [edit for edit in edits if edit.name == name and edit[:4] != (name, kind, old, new)]
            if is_certain and all(edit.kind != kind for edit in others) and (new or (name, "gone")) not in self.taken:
                self.taken[new or (name, "gone")] = self.log.newest(documents.USERS)
                if old and (new or name != DEFAULT) and not any(edit.new for edit in others):
                    self._remove(name, [old])

    def regain_access(self, node):
        if self._serves(node):
            self.password, right = self._fresh(DEFAULT, True)
            self._deploy_files(node)
            self.restart(node)
            assert node.worker.users[DEFAULT].passwords == (right,), "a new password_file has no effect"

    def omit_files(self, node):
        """Starts a node without its configuration, as an operator might by hand."""
        if self._serves(node):
            files, node.files, names = node.files, {}, node.worker.users.keys()
            self.kill(node)
            node.start()
            node.files = files
            assert node.knowledge.is_member or node.worker.users.keys() == names, "a start has deleted a user"

    def mirror_users(self, node):
        if not self._serves(node):
            return
        self.mirror = self.mirror or self._new_node(Log())
        self.mirror.start()
        self.mirror.users.shared.are_mirrored = True
        errors, records = [], node.users.shared.workers.users
        self.mirror.users.adopt_source_users(records, errors.append)
        self.mirror.start()  # a restart must not bring the users of the mirror's own files back
        assert errors == [""] and self.mirror.worker.users.keys() == node.worker.users.keys()
        assert all(self.mirror.worker.users[name] == node.worker.users[name] for name in records)

    # ---- certificates, which can be changed on a stopped node too ----

    def issue(self, node):
        with suppress(ChangeRefused):
            key = SigningKey.make()
            leaf = node.authority.issue(key.request("node"), f"{next(self.numbers):040x}", self.log.now_s)
            self.certificates.append((leaf, key))

    def invalidate(self, node):
        known = [leaf for leaf, _ in self.certificates if self._accepts(node, leaf)]
        if not known:
            return
        leaf, authority, now_s = self.rng.choice(known), node.authority, self.log.now_s
        with suppress(ChangeRefused):
            self.rng.choice(
                [
                    lambda: authority.revoke(leaf.serial, now_s),
                    lambda: authority.remove(leaf.node_id, now_s),
                    lambda: authority.drop_pin(leaf.node_id, leaf.spki_sha256),
                ]
            )()
            assert not self._accepts(node, leaf)
            self.done["invalid certificates"] += 1
            self.unshared[node].add(leaf)
            self.invalid.add(leaf)

    def withdraw_ca_key(self, node):
        holders = set.intersection(*(set(row.wrapped) for row in node.store.read().authorities.values()), {*self._ids})
        if others := sorted(holders - {self.nodes[0].id}):
            loser = self.rng.choice(others)
            with suppress(ChangeRefused):
                node.authority.reseal_ca_keys(sorted(holders - {loser}))
                self.unshared[node].add(loser)
                self.keyless.add(loser)

    @property
    def _ids(self):
        return [node.id for node in self.nodes]

    def rotate_ca(self, _):
        """Goes through a rotation. The other nodes learn of its end only in later steps."""
        node, now_s = self.nodes[0], self.log.now_s
        self.heal(None)
        node.authority.begin_rotation(now_s)
        state = node.store.read()
        acknowledgements = [AcknowledgeGeneration(row.node_id, state.generation) for row in state.live_nodes()]
        node.store.change(state.generation, acknowledgements)
        old = [(leaf, key) for leaf, key in self.certificates if self._accepts(node, leaf)]
        self.certificates = [(node.authority.issue(key.request("node"), leaf.node_id, now_s), key) for leaf, key in old]
        for member in self.nodes:
            node.authority.issue(member.key.request("node"), member.id, now_s)
        self.heal(None)
        self.log.now_s += 3600
        self.copies.clear()  # they do not trust the new CA, and so cannot connect
        node.authority.finish_rotation(self.log.now_s)
        self.invalid.update(leaf for leaf, _ in old)
        node.knowledge.refuses.update(leaf for leaf, _ in old)
        self.unshared[node].update(leaf for leaf, _ in old)

    # ---- the cluster ----

    def receive(self, node):
        if self._is_connected(node):
            node.receive(self.rng.choice(NUMBERS), self.rng.randint(1, 3))

    def forward(self, node):
        if node.worker:
            node.forward(is_reply_lost=self.rng.random() < 0.2)

    def tick(self, node):
        if node.worker:
            node.tick()

    def catch_up(self, node):
        if self._is_connected(node):
            node.catch_up()
            self._close_edits(node)
            if node.knowledge.is_member:
                self.unshared.pop(node, None)

    def partition(self, node):
        node.is_cut_off = node.knowledge.is_member and not node.is_cut_off

    def kill(self, node):
        if node.worker and node.worker.replacements and self._is_connected(node) and self.rng.random() < 0.5:
            self.log.commit(node.worker.replacements[0][1])
        node.kill()

    def restart(self, node):
        self.kill(node)
        self._note_edits(node)
        node.start(lambda highest: self.rng.randint(0, highest))
        if not node.worker.serves:  # it waits for the leader's users
            node.is_cut_off = False
            node.forward()
        if not node.knowledge.is_member:
            self._close_edits(node)

    def join(self, member):
        if len(self.nodes) == NODES_MAX or not self._is_connected(member):
            return
        self.catch_up(member)
        if any(member.id not in row.wrapped for row in member.store.read().authorities.values()):
            return
        joiner, sends_users = self._new_node(self.log), self.rng.random() < 0.8
        member.admit(joiner, sends_users)
        if not sends_users:
            self.catch_up(member)
        self.nodes.append(joiner)
        self.copies = {node: kept for node, kept in self.copies.items() if kept[1].is_member}
        self.restart(joiner)
        for name, known in member.worker.users.items():
            assert joiner.worker.users.get(name) == known or known.nopass, f"a node has joined without {name}"
        assert joiner.worker.users.keys() == member.worker.users.keys(), "a join has added a user"

    def copy_directory(self, node):
        if node.knowledge.is_member:
            kept = node.knowledge, self.open_edits.get(node, [])
            self.copies[node] = node.copy_directory(), *copy.deepcopy(kept)

    def put_back(self, node):
        """Returns to an old copy of the directory. Orders that only the newer one had are lost with it."""
        if node not in self.copies:
            return
        self.kill(node)
        directory, *kept = self.copies[node]
        node.put_back(directory)
        node.knowledge, edits = copy.deepcopy(kept)
        edits = [edit for edit in edits if edit.new not in self.taken] + self.open_edits[node]
        self.open_edits[node] = [edit._replace(is_certain=False) for edit in edits]
        lost = self.unshared.pop(node, set())
        self.invalid -= lost
        self.keyless -= lost

    def restore(self, node):
        """Makes one member's directory a cluster of its own, as `restore` and `recover` do."""
        if not node.knowledge.is_member:
            return
        self.restart(node)
        node.is_cut_off = False
        self.catch_up(node)
        self.kill(node)
        node.leave_cluster()
        node.key = SigningKey.make()
        self.nodes, self.copies, self.keyless = [node], {}, set()
        self.open_edits.clear()
        self.invalid.update(leaf for leaf, _ in self.certificates)
        node.knowledge.refuses.update(self.invalid)
        self.certificates = []
        node.start()

    def heal(self, _):
        for node in self.nodes:
            node.is_cut_off = False
            if node.worker is None:
                self.restart(node)
        for node in self.nodes * 3:
            self.catch_up(node)
        versions = [self.log.newest(number) for number in NUMBERS]
        for node in self.nodes:
            self.catch_up(node)
            assert node.worker.serves and node.worker.users == self.nodes[0].worker.users, "the users differ"
            rows = [encode_state(other.store.read()) | {GENERATION: b""} for other in (node, self.nodes[0])]
            assert rows[0] == rows[1], "the certificates differ"
            assert not any(self._accepts(node, leaf) for leaf in self.invalid), "an invalid certificate is accepted"
            assert all(self.keyless.isdisjoint(row.wrapped) for row in node.store.read().authorities.values())
            assert node.store.read().nodes.keys() >= set(self._ids), "a member has lost its certificate"
        assert versions == [self.log.newest(number) for number in NUMBERS], "the nodes do not stop writing"
        self.check()
