"""A cluster of the last release, built from git, is upgraded node by node under load; one node goes back once.

The release has aged the stores. After the upgrade, one node converts them to large pages.
"""

import contextlib
import json
import random
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
import redis
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from nodedb_node.lmdb_format import read_page_bytes
from nodedb_node.membership import levels
from nodedb_node.metadata.catalog import Catalog
from nodedb_node.native.store import supports_large_pages
from nodedb_node.transport.credentials.authority import SigningKey
from tests.old_data import unpack
from tests.process import test_old_cluster
from tests.process.accounts import balance, some_more, transfers
from tests.process.cluster import EQUAL, Mixed
from tests.process.killed_cluster import ACKNOWLEDGED
from tests.process.node import BUSY_MACHINE, wait_for
from tests.process.recorder import Recorder, shared_targets
from tests.seeds import run_seed
from tools.bench.scrape import scrape
from tools.drilling.transfers import Transfers
from tools.drilling.users import UserClients
from tools.support import trial
from tools.support.cluster import ROOT, down, run_verb
from tools.support.damage import store_directories
from tools.support.ports import free_ports

pytestmark = [pytest.mark.process, pytest.mark.cluster]

RELEASE = "ba0cf8c8"  # 0.10.0
RELEASE_LEVEL = 14
WAIT_S = 120
AGED_KEYS, AGING_CHECKPOINTS = 10_000, 20
MOVE = "redis.call('DECRBY', KEYS[1], 3) return redis.call('INCRBY', KEYS[2], 3)"
LATEST_ORDERS = "SELECT id FROM orders WHERE customer = 2 ORDER BY total DESC LIMIT 2"


@pytest.fixture(scope="module")
def release() -> Path:
    """The release's source and extension, which build/ keeps for later runs."""
    home = ROOT / "build" / f"release-{RELEASE}"
    if (home / "complete").exists():
        return home
    if not shutil.which("git"):
        pytest.skip("git is not installed")
    source = subprocess.run(["git", "archive", RELEASE], cwd=ROOT, capture_output=True, check=False)
    if source.returncode:
        pytest.skip(f"this checkout lacks the git history up to {RELEASE}")
    home.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x"], input=source.stdout, cwd=home, check=True)
    subprocess.run([sys.executable, "setup.py", "-q", "build_ext", "--inplace"], cwd=home, check=True)
    (home / "complete").touch()
    return home


def user_of(cluster, node):
    client = redis.Redis(port=cluster.port(node), protocol=2, decode_responses=True, socket_timeout=WAIT_S)
    return SimpleNamespace(port=cluster.port(node), ask=client.execute_command)


def age_stores(cluster):
    """Overwrites and deletes keys until many checkpoints have scattered their pages. Returns what they hold."""
    rng, values = random.Random(run_seed()), {}
    with redis.Redis(port=cluster.port(1), socket_timeout=WAIT_S) as client:

        def write(batch):
            pipeline = client.pipeline(transaction=False)
            for key, value in batch.items():
                pipeline.set(key, value) if value else pipeline.delete(key)
            return pipeline.execute()

        while scrape(cluster.port(1, 1)).total("store_checkpoints_total") < AGING_CHECKPOINTS:
            sizes = rng.choices([0, 100, 9000], [10, 89, 1], k=2000)
            batch = {f"aged:{rng.randrange(AGED_KEYS)}": rng.randbytes(size) or None for size in sizes}
            trial.until(lambda batch=batch: write(batch))
            values |= batch
    return values


def check_aged_keys(cluster, node, values):
    with redis.Redis(port=cluster.port(node), socket_timeout=WAIT_S) as client:
        assert trial.until(lambda: client.mget(list(values))) == list(values.values())


def convert_to_large_pages(cluster, node):
    cluster.signal(node, signal.SIGTERM)
    stopped = cluster.node(node)
    stopped.extra_env["NODEDB_STORE_PAGE_BYTES"] = "32KiB"
    stopped.verb("compact")
    assert {read_page_bytes(str(store)) for store in store_directories(stopped.data_dir)} == {32768}
    cluster.spawn(node)
    wait_for(lambda: not cluster.missing() and cluster.leaders_are_balanced(), f"node {node} to lead again", WAIT_S)


class Orders:
    """An SQL table with indexes, which the release creates and all versions write."""

    def __init__(self, cluster):
        self.cluster, self.rows = cluster, 0
        self.sql(1, "CREATE TABLE orders (id int PRIMARY KEY, code text UNIQUE, customer int, total int)")
        self.sql(1, "CREATE INDEX by_customer ON orders (customer, total)")

    def sql(self, node, statement):
        return user_of(self.cluster, node).ask("SQL", statement)

    def read(self, node, statement):
        return trial.until(lambda: self.sql(node, statement))[1:]

    def write_and_check(self):
        """Each node adds a row, and moves the one before it to another customer."""
        for node in self.cluster.numbers:
            n = self.rows = self.rows + 1
            insert = f"INSERT INTO orders VALUES ({n}, 'c{n}', 1, {n}) ON CONFLICT (id) DO NOTHING"
            for statement in (insert, f"UPDATE orders SET customer = 2 WHERE code = 'c{n - 1}'"):
                trial.until(lambda node=node, statement=statement: [self.sql(node, statement)])
        for node in self.cluster.numbers:
            assert self.read(node, f"SELECT id FROM orders WHERE customer = 1 AND total = {n}") == [[n]]
            assert self.read(node, LATEST_ORDERS) == [[n - 1], [n - 2]]
            assert self.read(node, "CHECK TABLE orders") == []


def check_every_node(cluster, recorder, done):
    """Plain writes, transactions and scripts on keys of several groups work through each node."""
    some_more(done)
    for node in cluster.numbers:
        recorder.wait_acked(100, WAIT_S, cluster.port(node))
        with redis.Redis(port=cluster.port(node)) as client:
            for number in range(8):
                trial.until(lambda n=number: [client.eval(MOVE, 2, f"account:{n}", f"account:{n + 20}")])
            assert trial.until(lambda: [balance(client)]) == [0]


@contextlib.contextmanager
def recording(ports):
    recorder = Recorder([shared_targets(port, len(ports))[n] for n, port in enumerate(ports)], run_seed())
    recorder.start()
    try:
        yield recorder
    finally:
        recorder.stop()


@contextlib.contextmanager
def competing(ports, groups):
    """Transactions and scripts compete for a few vShards while the block runs, and must be strictly serializable."""
    clients = Transfers(ports, groups, len(ports), run_seed(), hot=True)
    clients.start()
    try:
        yield
    finally:
        clients.stop()
    clients.judge()
    assert not clients.strange and clients.done["done"] > 100


def test_a_cluster_is_upgraded_under_load(release, tmp_path):
    programs = dict.fromkeys((1, 2, 3), release)
    declared = (release / "nodedb_node/config.py").read_text()  # it refuses settings that are newer
    settings = {name: value for name, value in BUSY_MACHINE.items() if name.split("_", 2)[2].lower() in declared}
    settings["NODEDB_STORE_DIRTY_BYTES_MAX"] = "256KiB"
    settings["NODEDB_STORE_PAGE_BYTES"] = "4KiB"
    cluster = Mixed(str(tmp_path), 3, 2, free_ports(400) - 100, "mtls", settings, str(release), programs)
    ports, first = [cluster.port(node) for node in cluster.numbers], ("--data-dir", str(cluster.data_dir(1)))
    try:
        cluster.up()
        wait_for(cluster.leaders_are_balanced, "each node to lead its share", WAIT_S)
        assert cluster.document(1).level == RELEASE_LEVEL
        aged = age_stores(cluster)
        trial.write_with_every_engine(user_of(cluster, 1))
        orders = Orders(cluster)
        orders.write_and_check()
        with recording(ports) as recorder, transfers(ports) as done, competing(ports, cluster.document(1).groups):
            for node, program in ((1, ROOT), (2, ROOT), (2, release), (2, ROOT), (3, ROOT)):
                cluster.restart(node, program)
                check_every_node(cluster, recorder, done)
                trial.read_with_every_engine(user_of(cluster, node))
                orders.write_and_check()
            if levels.OWN > RELEASE_LEVEL:
                wait_for(lambda: "every node is upgraded" in run_verb("node", "list", *first), "all to report", WAIT_S)
                run_verb("upgrade", "finish", *first)
            wait_for(lambda: cluster.document(3).level == levels.OWN, "the new level to spread", WAIT_S)
            check_every_node(cluster, recorder, done)
            orders.write_and_check()
            orders.sql(2, "REINDEX TABLE orders")
            orders.write_and_check()
            assert "Index Scan" in str(orders.read(3, f"EXPLAIN {LATEST_ORDERS}"))
        if supports_large_pages():
            convert_to_large_pages(cluster, 2)
        check_aged_keys(cluster, 2, aged)
        recorder.verify(ports[2])
        trial.read_with_every_engine(user_of(cluster, 2))
        assert run_verb("hash", "compare", "--timeout", "60", *first) == EQUAL
    finally:
        down(cluster)


def test_users_and_revocations_hold_while_versions_are_mixed(release, tmp_path):
    """Nodes of this version join the release, which sends them no users. Then each version has its turn."""
    programs, settings = {1: release, 2: ROOT, 3: ROOT}, {"NODEDB_CLIENTS_USERS_FILE": str(tmp_path / "users")}
    settings["NODEDB_STORE_PAGE_BYTES"] = "4KiB"  # the release is built with the system's LMDB
    (tmp_path / "users").write_text("user former on nopass\nuser kept on nopass\n")
    cluster = Mixed(str(tmp_path), 3, 1, free_ports(400) - 100, "mtls", BUSY_MACHINE | settings, str(release), programs)
    users = UserClients([cluster.port(node) for node in cluster.numbers], False, run_seed())

    def names_at(node):
        return set(user_of(cluster, node).ask("ACL", "USERS")) - {"default", "staff"}

    def cert(node, *words):
        return run_verb("cert", *words, "--data-dir", str(cluster.data_dir(node)), checkout=str(programs[node]))

    def revoked_at(node):
        with Catalog.open(cluster.data_dir(node) / "catalog") as catalog:
            return {serial for serial, leaf in catalog.security().read().leaves.items() if leaf.revoked_s}

    def issue_and_revoke(node):
        request = tmp_path / "request"
        request.write_bytes(x509.load_der_x509_csr(SigningKey.make().request("node")).public_bytes(Encoding.PEM))
        printed = cert(node, "issue", "--csr", str(request), "--node", f"{len(revoked) + 1:040x}")
        serial = f"{x509.load_pem_x509_certificate(printed.encode()).serial_number:x}"
        cert(node, "revoke", serial)
        revoked.add(serial)
        wait_for(lambda: all(revoked_at(one) == revoked for one in cluster.numbers), "the revocation", WAIT_S)

    revoked = set()
    try:
        cluster.up()
        log = cluster.log_of(2)
        assert log.index("user=former origin=peer") < log.index("worker serves")
        (tmp_path / "users").write_text("user kept on nopass\n")
        for node, program in ((2, ROOT), (2, release), (1, ROOT), (2, ROOT)):
            cluster.restart(node, program)
            users.run_round([cluster.port(node)])  # the release does not delete a user of which it has yet to hear
            users.check_all()
            issue_and_revoke(node)
            wait_for(lambda: all(names_at(one) == {"kept"} for one in cluster.numbers), "the file's edit", WAIT_S)
        assert not users.strange
    finally:
        down(cluster)


def test_a_node_is_cut_off_while_the_upgrade_to_the_release_is_not_finished(release, tmp_path):
    """The way on that its log names first works: back to the release, finish, and only then the rolling upgrade."""
    unpack("cluster-0.10-unfinished", tmp_path)
    acknowledged = json.loads((tmp_path / ACKNOWLEDGED).read_text())
    programs = {1: release, 2: release, 3: ROOT}
    cluster = Mixed(str(tmp_path), 3, 1, free_ports(400) - 100, "insecure", dict(BUSY_MACHINE), str(release), programs)
    cluster.settings |= test_old_cluster.seeds_of(cluster)
    first = "--data-dir", str(cluster.data_dir(1))
    try:
        for node in cluster.numbers:
            cluster.spawn(node)
        wait_for(lambda: "or stop all nodes" in cluster.log_of(3), "the advice", WAIT_S)
        wait_for(lambda: not cluster.readiness_problem(1), "the release to serve", WAIT_S)
        assert cluster.readiness_problem(3) and "peer up" not in cluster.log_of(3)

        cluster.restart(3, release)
        wait_for(lambda: "every node is upgraded" in run_verb("node", "list", *first), "all to report", WAIT_S)
        run_verb("upgrade", "finish", *first)
        wait_for(lambda: cluster.document(3).level == RELEASE_LEVEL, "the level to spread", WAIT_S)
        cluster.restart(3, ROOT)
        test_old_cluster.check_every_node(cluster, acknowledged)
    finally:
        down(cluster)
