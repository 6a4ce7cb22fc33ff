"""Arrays on three nodes: aggregates while a group splits, leaders move and a node dies."""

import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
import xarray

from nodedb_node.arrays import Store
from tests.process.cluster import three_nodes
from tests.process.node import wait_for
from tools.support.cluster import run_verb
from tools.support.wire import Connection

pytestmark = [pytest.mark.process, pytest.mark.cluster, pytest.mark.filterwarnings("ignore:Consolidated metadata")]


# Proves: M2, M12
def test_aggregates_count_each_tile_once_through_a_split_a_new_leader_and_the_loss_of_a_node(tmp_path):
    cells = np.random.default_rng(1).integers(1000, size=(6, 40, 40))
    ds, wanted = xarray.Dataset({"t": (("time", "y", "x"), cells)}), [[b"1600", b"%d" % day.sum()] for day in cells]
    answers, stopping = [], threading.Event()
    with three_nodes(tmp_path, CLIENTS_DEADLINE_MS="60000") as cluster, ThreadPoolExecutor() as pool:
        wait_for(cluster.leaders_are_balanced, "each node to lead its share", 60)
        store = Store(f"redis://127.0.0.1:{cluster.port(2)}", "weather")
        ds.to_zarr(store, encoding={"t": {"chunks": (1, 10, 10)}})

        def aggregate():
            with Connection(cluster.port(1), 120) as link:
                while not stopping.is_set():
                    answers.append(link.call("ARRAY.AGG", "weather/t", ":,:,:", "count", "sum", "BY", 0))

        def go_on():
            count = len(answers)
            wait_for(lambda: len(answers) > count + 1 or asking.done(), "two more aggregates", 120)

        asking = pool.submit(aggregate)
        try:
            go_on()
            for node in cluster.numbers:
                wait_for(lambda node=node: getattr(cluster.document(node).arrays, "tiles_read", 0), "each node's part")
            run_verb("group", "split", "1", "--data-dir", str(cluster.data_dir(1)))
            go_on()
            run_verb("group", "transfer", "0", "3", "--data-dir", str(cluster.data_dir(1)))
            go_on()
            cluster.signal(3, signal.SIGKILL)
            go_on()
        finally:
            stopping.set()
        asking.result()
        assert [answer for answer in answers if answer != wanted] == []
        with store.transaction() as tx:
            (ds + 1).to_zarr(tx, mode="r+")
        assert xarray.open_zarr(f"http://127.0.0.1:{cluster.port(1, 1)}/arrays/weather").load().identical(ds + 1)
