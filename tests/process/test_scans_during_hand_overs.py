"""SQL scans are answered, and are right, while leaders keep moving as they do after a node has joined."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from nodedb_node.cli.ask import AdminClient
from nodedb_node.rpc.orders import SuccessReply, TransferLeadership
from tests.process.cluster import three_nodes
from tests.process.node import BUSY_MACHINE
from tests.process.test_sql import sql
from tools.support.delays import InjectedDelays
from tools.support.wire import Connection

pytestmark = [pytest.mark.process, pytest.mark.cluster]

SYNC_MS = 60  # a scan then waits so long for transactions that some leader moves meanwhile
DEADLINE_MS = "10000"  # fits a busy machine; retries alone rarely find a moment in which no leader moves
ACCOUNTS = [f"bank:{n}" for n in range(20)]
TOTAL = "SELECT sum(balance), max(balance) FROM bank"


def test_scans_see_all_transactions_whole(tmp_path, monkeypatch):
    delays, done, committed = InjectedDelays(tmp_path), threading.Event(), []
    monkeypatch.setattr("tests.process.cluster.BUSY_MACHINE", BUSY_MACHINE | delays.settings)
    with three_nodes(tmp_path, CLIENTS_DEADLINE_MS=DEADLINE_MS) as cluster:
        admin, groups = AdminClient(data_dir=str(cluster.data_dir(1))), cluster.document(1).groups
        sql(cluster.node(1).client(), "CREATE TABLE bank (balance bigint) WITH (prefix = 'bank:')")
        cluster.node(1).client().hset(ACCOUNTS[0], "balance", 0)
        for node in cluster.numbers:
            sql(cluster.node(node).client(), TOTAL)
        delays.set(SYNC_MS)

        def transfer_money():
            changes = [("HINCRBY", key, "balance", (-1) ** n) for n, key in enumerate(ACCOUNTS)]
            with Connection(cluster.port(1), 60) as link:
                while not done.is_set():
                    committed.append(isinstance(link.pipeline([("MULTI",), *changes, ("EXEC",)])[-1], list))

        def move_leaders():
            moves = itertools.cycle(itertools.product(cluster.numbers, range(1, groups)))
            while not done.is_set():
                node, group = next(moves)
                admin.send_request(TransferLeadership(group, node), SuccessReply)

        with ThreadPoolExecutor() as pool, Connection(cluster.port(2), 60) as link:
            running = [pool.submit(transfer_money), pool.submit(move_leaders)]
            try:
                for _ in range(20):
                    acknowledged, reply = sum(committed), link.call("SQL", TOTAL)
                    assert isinstance(reply, list) and reply[1][0] == 0 and reply[1][1] >= acknowledged, reply
            finally:
                done.set()
        assert [one.result() for one in running] and any(committed)
