"""The mutation check: classic bugs of Raft, and of transactions over several groups, put back one at a time; the
simulator has to find each within a minute.

A mutation is a change of text in modules or C files of the product, made while a process of its own loads them; the
files stay as they are. Invariant: every old text occurs exactly once, so a mutation that no longer fits the code is an
error, never a silent pass. Which of them other implementations really had is in their words.
"""

import importlib.abc
import importlib.machinery
import importlib.util
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from types import ModuleType

from csrc import build_objects
from tests.sim.mutation import Mutation
from tests.sim.receiptmutations import RECEIPT_MUTATIONS
from tests.sim.splitmutations import SPLIT_MUTATIONS
from tests.sim.txnmutations import TXN_MUTATIONS

NATIVE = "nodedb_node._native"
ROOT = Path(__file__).resolve().parents[2]
SECONDS = 60
STEPS = 12_000
VARIED = 0.7  # of the runs, as in the swarm: with a part of the faults


RAFT = "nodedb_node.raft"
QUARANTINE = f"{RAFT}.quarantine"
ELECTION, FOLLOWING, REPLICATION = f"{RAFT}.election", f"{RAFT}.following", f"{RAFT}.replication"
COMMIT, READS, SNAPSHOT, STATE = f"{RAFT}.commit", f"{RAFT}.reads", f"{RAFT}.snapshot", f"{RAFT}.state"
ROLES, QUORUM, CORE = f"{RAFT}.roles", f"{RAFT}.quorum", f"{RAFT}.core"
MULTI = "nodedb_node.multiraft.core"

RAFT_MUTATIONS: dict[str, Mutation] = {
    "stale-vote": Mutation(
        "a vote granted in an earlier term elects in this one",
        ("stale", "network"),
        (
            (ELECTION, "if state.role != asked or message.request != state.request:", "if state.role != asked:"),
            (ELECTION, "if message.granted and not message.pre and message.term != state.term:", "if False:"),
        ),
    ),
    "lost-vote": Mutation(
        "a replica without its hard state votes again as soon as it has what its leader has committed",
        ("forget",),
        ((QUARANTINE, 'proposals.append_leader_entry(state, NOOP, 0, b"")', "0; release_caught_up_followers(state)"),),
    ),
    "stale-ack": Mutation(
        "an acknowledgement of an earlier term moves the commit index",
        ("stale", "network"),
        (
            (REPLICATION, "    if message.term != state.term:\n", "    if message.term > state.term:\n"),
            (REPLICATION, "not peer.request_floor < message.request <= peer.request or", ""),
        ),
    ),
    "ack-whole-log": Mutation(
        "an append is acknowledged up to the follower's last entry, not to its own",
        ("snapshots", "mixed"),
        (
            (
                FOLLOWING,
                "_send_response(state, message, True, agreed)",
                "_send_response(state, message, True, state.log.last_index)",
            ),
        ),
    ),
    "commit-whole-log": Mutation(
        "a follower commits up to its last entry, not to what the append vouched for",
        ("network", "mixed"),
        (
            (
                FOLLOWING,
                "index = message.commit if message.commit < agreed else agreed",
                "index = min(message.commit, state.log.last_index)",
            ),
        ),
    ),
    "deliver-twice": Mutation(
        "entries are delivered twice when commit advances twice",
        ("calm",),
        ((CORE, "committed = (self.delivered + 1, target)", "committed = (max(1, self.delivered), target)"),),
    ),
    "snapshot-without-state": Mutation(
        "a snapshot moves the log, and the state machine is given nothing",
        ("crashes", "network"),
        (
            (
                SNAPSHOT,
                "state.emit(SnapshotOffered(message))",
                "_install(state, message); send_response(state, message, True)",
            ),
        ),
    ),
    "append-below-snapshot": Mutation(
        "a delayed append from before a snapshot is taken on top of it",
        ("network", "crashes"),
        ((FOLLOWING, "skip = max(0, log.mark_index - message.prev_index)", "skip = 0 * log.mark_index"),),
    ),
    "delivery-behind-snapshot": Mutation(
        "delivery stays behind an installed snapshot",
        ("network", "crashes"),
        ((SNAPSHOT, "state.delivered = state.applied = index", "state.applied = index"),),
    ),
    "hint-at-self": Mutation(
        "a deposed leader names itself as the leader",
        ("network",),
        (
            (STATE, "NotLeader(NOBODY if self.leader == self.node else self.leader)", "NotLeader(self.leader)"),
            (
                ROLES,
                "state.role, state.leader = FOLLOWER, leader",
                "state.role, state.leader = FOLLOWER, leader or state.leader",
            ),
        ),
    ),
    "vote-before-disk": Mutation(
        "a vote is answered before it is durable",
        ("crashes",),
        ((ELECTION, "state.send_after(\n        VoteResponse(", "state.send_free(\n        VoteResponse("),),
    ),
    "vote-lost-at-restart": Mutation(
        "a restart forgets the vote of its term",
        ("crashes", "leases"),
        ((STATE, "own = restored.term == self.term", "own = False"),),
    ),
    "vote-lost-at-step-down": Mutation(
        "stepping down within a term forgets the vote",
        ("network", "mixed"),
        ((ROLES, "    if term > state.term:\n", "    if term >= state.term:\n"),),
    ),
    "vote-for-older-log": Mutation(
        "a candidate's log need not be as new as the voter's",
        ("network", "crashes"),
        (
            (
                ELECTION,
                "if state.quarantine or not state.log.is_up_to_date(message.last_index, message.last_term):",
                "if state.quarantine:",
            ),
        ),
    ),
    "vote-twice": Mutation(
        "a second candidate of a term gets the vote too",
        ("network", "mixed"),
        (
            (
                ELECTION,
                "return state.vote == message.sender and state.vote_replica == message.sender_replica",
                "return True",
            ),
        ),
    ),
    "half-is-a-quorum": Mutation(
        "half of the voters commit",
        ("membership", "mixed"),
        ((QUORUM, "return values[(len(values) - 1) >> 1]", "return values[len(values) >> 1]"),),
    ),
    "commit-of-old-term": Mutation(
        "a leader commits entries of earlier terms by counting (figure 8 of the paper)",
        ("crashes", "network"),
        (
            (COMMIT, "if index > state.commit and index >= state.noop_index:", "if index > state.commit:"),
            (COMMIT, 'assert state.log.term(index) == state.term, "commits by counting are of the own term"', ""),
            (CORE, "assert self.committed_in_term == (self.commit >= self.noop_index)", ""),
        ),
    ),
    "count-before-disk": Mutation(
        "a leader counts its own entries before they are durable",
        ("crashes", "disks"),
        (
            (
                COMMIT,
                "index = majority_value(_match_indexes(state.voter_peers, state.voter_self, state.durable))",
                "index = majority_value(_match_indexes(state.voter_peers, state.voter_self, state.log.last_index))",
            ),
        ),
    ),
    "ack-after-vote": Mutation(
        "a heartbeat that is read between a vote and its turn is acknowledged as if the vote had not been given",
        ("comeback", "leases"),
        ((MULTI, "if raft.term != self._terms[group] or raft.quarantine or raft.halted:", "if raft.quarantine:"),),
    ),
    "ack-before-disk": Mutation(
        "a follower acknowledges before its entries are durable",
        ("crashes",),
        ((FOLLOWING, "state.after.append(\n        AppendResponse(", "state.free.append(\n        AppendResponse("),),
    ),
    "conflict-kept": Mutation(
        "a conflicting suffix is not truncated",
        ("network", "mixed"),
        ((FOLLOWING, "_truncate(state, index + skip - 1, message)\n            break", "pass"),),
    ),
    "suffix-kept": Mutation(
        "a snapshot keeps the log behind it whatever its term there",
        ("snapshots", "network"),
        ((SNAPSHOT, "keep = log.term(index) == term", "keep = log.mark_index < index <= log.last_index"),),
    ),
    "two-changes-at-once": Mutation(
        "a second change of membership begins while one is open",
        ("membership",),
        ((f"{RAFT}.proposals", "if index > state.commit or configuration.outgoing:", "if configuration.outgoing:"),),
    ),
    "new-majority-only": Mutation(
        "a joint configuration commits by the new voters alone",
        ("membership",),
        ((COMMIT, "if state.outgoing_peers or state.outgoing_self:", "if False:"),),
    ),
    "no-check-quorum": Mutation(
        "a leader that nobody answers does not notice",
        ("network", "stale"),
        ((MULTI, "self._rafts[group].lane_lost(now_us, self.names.member(group, peer))", "pass"),),
    ),
    "lease-without-contact": Mutation(
        "a leader reads under a lease that no majority gave",
        ("leases",),
        (
            (
                READS,
                "return contact_us + state.config.lease_us if state.voters_since_us <= contact_us else 0",
                "return now_us + state.config.lease_us if state.config.lease_us and contact_us >= 0 else 0",
            ),
        ),
    ),
    "lease-from-arrival": Mutation(
        "a lease counts from when an answer arrived, not from when it was asked for",
        ("leases", "stale"),
        (
            (
                f"{RAFT}.progress",
                "            if sent_us > self.lease.contact_us:\n                self.lease.contact_us = sent_us\n",
                "            self.lease.contact_us = now_us\n",
            ),
        ),
    ),
    "promises-not-kept": Mutation(
        "a follower votes for another while the promise holds that it gave its leader",
        ("leases",),
        (
            (
                ELECTION,
                "return max(state.fence_us, state.promise_us, state.contacts.promised_us())",
                "return state.fence_us",
            ),
            (ELECTION, "return heard_us > 0 and heard_us + state.config.election_min_us > now_us", "return False"),
        ),
    ),
    "lease-too-long": Mutation(
        "a lease lasts longer than the promise it rests on",
        ("leases",),
        ((READS, "return contact_us + state.config.lease_us if", "return contact_us + 4 * state.config.lease_us if"),),
    ),
    "no-boot-fence": Mutation(
        "a restarted voter forgets that it promised not to vote",
        ("leases",),
        ((STATE, "now_us + self.config.fence_us if restored.promised else 0", "0"),),
    ),
    "lost-lane-ends-lease": Mutation(
        "a lost connection counts as proof that its process has exited",
        ("leases",),
        ((MULTI, "        lane.lost = True\n", "        self.peer_reaped(now_us, lane.peer, lane.generation)\n"),),
    ),
    "successor-reaped": Mutation(
        "a late notice of a reaped process ends the promises to its successor",
        (),
        ((MULTI, "if lane is None or lane.generation != generation:", "if lane is None:"),),
        "tests/multiraft/test_failover.py",
    ),
    "reaped-in-other-term": Mutation(
        "a late notice of a reaped process ends the promise to a later leader",
        (),
        ((ELECTION, "if term == state.term and state.role is not LEADER and", "if state.role is not LEADER and"),),
        "tests/multiraft/test_failover.py",
    ),
    "lease-after-transfer": Mutation(
        "a leader believes its lease after it has sent TimeoutNow",
        ("leases",),
        ((f"{RAFT}.leadership", "state.lease_dropped = True", "pass"),),
    ),
    "applied-when-noted": Mutation(
        "entries count as applied when they are committed: a new leader answers reads from rows that lack them",
        ("leases", "calm"),
        (
            (
                "nodedb_node.multiraft.commits",
                "        self._noted += 1\n",
                "        self._noted += 1\n        self._multi.applied(GroupId(group), last)\n",
            ),
        ),
    ),
}


MUTATIONS = RAFT_MUTATIONS | TXN_MUTATIONS | SPLIT_MUTATIONS | RECEIPT_MUTATIONS


def path_of(name: str) -> Path:
    """The source of a module, or of a C file."""
    return ROOT / (name if name.endswith(".c") else f"{name.replace('.', '/')}.py")


def edited(name: str, mutation: Mutation) -> str:
    """The text of a module or C file with the mutation's changes."""
    text = path_of(name).read_text()
    for place, old, new in mutation.edits:
        if place == name:
            assert text.count(old) == 1, f"{name} has {text.count(old)} times {old!r}"
            text = text.replace(old, new)
    return text


class Loader(importlib.abc.Loader):
    """Loads one module with its text changed."""

    def __init__(self, name: str, mutation: Mutation) -> None:
        self.name, self.mutation = name, mutation

    def create_module(self, spec: importlib.machinery.ModuleSpec) -> ModuleType | None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        exec(compile(edited(self.name, self.mutation), str(path_of(self.name)), "exec"), module.__dict__)


class Finder(importlib.abc.MetaPathFinder):
    """Finds the modules that a mutation changes; library: the C core with its changes, if it has some there."""

    def __init__(self, mutation: Mutation, library: Path | None) -> None:
        self.mutation, self.library = mutation, library

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> importlib.machinery.ModuleSpec | None:
        if name == NATIVE and self.library is not None:
            return importlib.util.spec_from_file_location(name, self.library)
        if not any(module == name for module, _, _ in self.mutation.edits):
            return None
        return importlib.util.spec_from_file_location(name, path_of(name), loader=Loader(name, self.mutation))


def build(mutation: Mutation, directory: Path) -> Path | None:
    """The C core with the mutation's changes, from the objects that tools/setup has made; None: it has none there."""
    sources = sorted({name for name, _, _ in mutation.edits if name.endswith(".c")})
    if not sources:
        return None
    unchanged = [path for path in build_objects.core_files() if str(path.relative_to(ROOT)) not in sources]
    unchanged.append(build_objects.BUILD / f"{NATIVE}.c")  # generated by cffi
    objects = [build_objects.object_path(path, build_objects.EXTENSION_OBJECTS) for path in unchanged]
    assert all(path.exists() for path in objects), "run tools/setup"
    copies = [directory / name.replace("/", "-") for name in sources]
    for name, copy in zip(sources, copies, strict=True):
        copy.write_text(edited(name, mutation))
    command = ["gcc", "-O1", "-std=gnu11", *build_objects.machine_flags(), "-fPIC", "-fvisibility=hidden", "-w"]
    objects += build_objects.compile_all(copies, command, directory)
    return build_objects.link(["gcc", "-shared"], objects, build_objects.LIBRARIES, directory / "_native.abi3.so")


def failing(scenarios: str, directory: str) -> str:
    """Runs these tests in this process; says so if one fails."""
    import pytest

    code = pytest.main(["-qx", "--tb=no", "-p", "no:cacheprovider", "--basetemp", f"{directory}/tests", scenarios])
    return f"{scenarios} fails" if code == pytest.ExitCode.TESTS_FAILED else ""


def hunt(name: str, seconds: float, seed: int) -> str:
    """In a process of its own: load the product with this bug and look for it; what was found, or nothing."""
    mutation = MUTATIONS[name]
    with tempfile.TemporaryDirectory(prefix="nodedb-mutation-") as directory:
        sys.meta_path.insert(0, Finder(mutation, build(mutation, Path(directory))))
        importlib.import_module(NATIVE)
        if mutation.scenarios:
            return failing(mutation.scenarios, directory)
    from tests.sim import spec as specs
    from tests.sim.run import run
    from tests.sim.swarm import varied

    rng = random.Random(seed)
    others = [other for other in specs.names() if other not in (*mutation.specs, "calm")]
    end = time.process_time() + seconds  # however busy the machine is
    at = 0
    while time.process_time() < end:
        chosen = mutation.specs[at % len(mutation.specs)] if at % 4 != 3 else rng.choice(others)
        spec, one = specs.load(chosen), rng.randrange(1 << 32)
        result = run(varied(spec, one) if rng.random() < VARIED else spec, one, STEPS)
        at += 1
        if result.failure and "quiet injector" not in result.failure:
            return f"{chosen} seed {one}: {result.failure}"
    return ""


def check_mutations(count: int | None, seed: int | None) -> bool:
    """All, or `count` of them at random; prints what became of each. True: every one was found."""
    rng = random.Random(seed if seed is not None else random.SystemRandom().randrange(1 << 32))
    names = sorted(MUTATIONS) if count is None else rng.sample(sorted(MUTATIONS), count)
    missed = []
    for name in names:
        began = time.monotonic()
        command = [sys.executable, "-m", "tests.sim.mutations", name, str(SECONDS), str(rng.randrange(1 << 32))]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
        took = time.monotonic() - began
        lines = done.stdout.strip().splitlines()
        what = lines[-1][:160] if lines and done.returncode == 0 else done.stderr.strip()[-300:]
        is_caught = done.returncode in (0, -signal.SIGABRT)  # one of the engine's assertions may notice it first
        if not is_caught:
            missed.append(name)
        verdict = "caught" if is_caught else "MISSED"
        print(f"{verdict} {name} ({took:.0f} s): {MUTATIONS[name].why}\n    {what}", flush=True)
    print(f"{len(names) - len(missed)} of {len(names)} caught" + (f"; missed: {' '.join(missed)}" if missed else ""))
    return not missed


if __name__ == "__main__":
    found = hunt(sys.argv[1], float(sys.argv[2]), int(sys.argv[3]))
    print(found)
    sys.exit(0 if found else 3)
