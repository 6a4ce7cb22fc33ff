"""Runs Cypher without a node: the real storage over rows in memory, and a host whose other processes can be killed."""

import random
from contextlib import closing

from tests.graph.memory import Process, graph_of
from workers.engines.graph.algorithms.shares import SuperstepServer
from workers.engines.graph.cypher.query import prepare
from workers.engines.graph.model import GraphError


class Host:
    """A query's host without a clock: the query times out after `checks_left` checks of its deadline."""

    def __init__(self, rows, peers=0):
        self.rows_max, self.checks_left = 2_000_000, 1 << 62
        self.gathered_bytes_max = 1 << 20
        self.random = random.Random(0).random
        self.peers = {number: (Process(rows), SuperstepServer()) for number in range(peers)}
        self.answered = 0  # Requests that the other processes have answered.
        self.before_exchange = lambda: None

    def check_deadline(self):
        self.checks_left -= 1
        if self.checks_left < 0:
            raise GraphError("Query timed out")

    def now_ms(self):
        return 1_700_000_000_000

    def assign_parts(self, parts):
        processes = [None, *self.peers]
        return {process: parts[position :: len(processes)] for position, process in enumerate(processes)}

    def run_superstep(self, requests, meanwhile):
        self.before_exchange()
        meanwhile()
        replies = {}
        for number in requests.keys() & self.peers.keys():
            process, shares = self.peers[number]
            with closing(process.view()) as view:
                replies[number] = shares.handle_request(graph_of(view), requests[number], self)
        self.answered += len(replies)
        return replies


class Session:
    """One graph. Calling it runs a query and returns the rows."""

    def __init__(self, setup=None, peers=0):
        self.process = Process()
        self.host = Host(self.process.rows, peers)
        self.process.write(lambda graph: None)
        if setup:
            self(setup)

    def result(self, text, /, **parameters):
        query, header = prepare(text)
        run = self.process.write if query.writes else self.process.read
        result = run(lambda graph: query.run(graph, header | parameters, self.host))
        if query.creates_index:
            self.process.finish_deferred_work()
        return result

    def __call__(self, text, /, **parameters):
        return self.result(text, **parameters).rows

    def column(self, text, /, **parameters):
        return [value for (value,) in self(text, **parameters)]

    def value(self, text, /, **parameters):
        (value,) = self.column(text, **parameters)
        return value

    def plan(self, text):
        """The lines of EXPLAIN, without their indentation."""
        return [line.strip() for line in self.process.read(prepare(text)[0].explain)]
