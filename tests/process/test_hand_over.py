"""A group changes its leader while transactions, scripts and reads of all nodes compete for one of its keys."""

import itertools
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from nodedb_node.cli.ask import AdminClient
from nodedb_node.rpc.orders import SuccessReply, TransferLeadership
from tests.process.cluster import three_nodes
from tests.process.node import wait_for
from tests.sim.programs import names
from tools.support.wire import Connection, ErrorReply

pytestmark = [pytest.mark.process, pytest.mark.cluster]

TRANSFERS, WAIT_S = 30, 60


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """The deadline is longer than any wait of the test, so that it ends no deadlock."""
    with three_nodes(tmp_path_factory.mktemp("nodes"), CLIENTS_DEADLINE_MS="300000") as started:
        yield started


@pytest.mark.parametrize("group", [1, 0], ids=["a participant", "the coordinator"])
def test_no_request_waits_for_itself(cluster, group):
    """The old leader passes some requests on as distributed transactions, which then need the new leader."""
    hot, far = names("rush", 4, cluster.document(1).groups)[group : group + 2]
    script = [("EVAL", "return redis.call('incr', KEYS[1])", 1, f"{{{hot}}}near")]
    ways = [script, [("MGET", hot, far)], *[[("MULTI",), ("INCR", hot), ("INCR", far), ("EXEC",)]] * 3]
    clients, answered, done = [*itertools.product(cluster.numbers, ways)], set(), threading.Event()
    errors = Counter()

    def repeat(number):
        node, commands = clients[number]
        with Connection(cluster.port(node), WAIT_S) as link:
            while not done.is_set():
                errors.update(str(reply) for reply in link.pipeline(commands) if isinstance(reply, ErrorReply))
                answered.add(number)

    admin = AdminClient(data_dir=str(cluster.data_dir(1)))
    with ThreadPoolExecutor(len(clients)) as pool:
        running = pool.map(repeat, range(len(clients)))
        try:
            for node in itertools.islice(itertools.cycle(cluster.numbers), TRANSFERS):
                admin.send_request(TransferLeadership(group, node), SuccessReply)
                for _ in range(5):
                    answered.clear()
                    wait_for(lambda: len(answered) == len(clients), "a reply to every client", WAIT_S)
        finally:
            done.set()
        list(running)
    assert not errors
