"""Checks that reads of all keys see whole transactions."""

import itertools
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from nodedb_node.native.kernels import slot_of_key
from tests.process.node import retried

# The names with these tags are in the first and the last vShards, so every transaction is a distributed one.
ENDS = [f"{{{tag}}}" for end in (min, max) for tag in [end(range(200), key=lambda n: slot_of_key(b"%d" % n))]]


@contextmanager
def repeating(write):
    """Calls write(0), write(1) … in a thread."""
    stopped = []

    def run():
        for number in itertools.takewhile(lambda _: not stopped, itertools.count()):
            write(number)

    with ThreadPoolExecutor() as pool:
        running = pool.submit(run)
        try:
            yield
        finally:
            stopped.append(True)
            running.result()


def assert_reads_see_whole_transactions(writer, reader, rounds):
    ask = reader.execute_command
    writer.set(f"job:{ENDS[0]}", "payload")
    writer.rpush("ends", *ENDS)
    for end in ENDS:
        writer.hset(f"purse:{end}", "cents", 0)
        writer.execute_command("TS.ADD", f"level:{end}", 0, 0, "LABELS", "kind", "level")
    ask("FT.CREATE", "purses", "PREFIX", 1, "purse:", "SCHEMA", "cents", "NUMERIC", "SORTABLE")
    size = retried(reader.dbsize)

    def write(number):
        source, target = ENDS[number % 2], ENDS[1 - number % 2]
        writer.rename(f"job:{source}", f"job:{target}")
        writer.pipeline().hincrby(f"purse:{ENDS[0]}", "cents", -7).hincrby(f"purse:{ENDS[1]}", "cents", 7).execute()
        writer.ts().madd([(f"level:{end}", number + 1, 1) for end in ENDS])

    with repeating(write):
        for _ in range(rounds):
            assert len(reader.keys("job:*")) == 1
            assert reader.dbsize() == size
            assert ask("FT.AGGREGATE", "purses", "*", "GROUPBY", 0, "REDUCE", "SUM", 1, "@cents")[1][1] == b"0"
            assert sum(int(fields[1]) for fields in ask("FT.SEARCH", "purses", "*")[2::2]) == 0
            assert sum(map(int, reader.sort("ends", by="nosort", get="purse:*->cents"))) == 0
            assert len({str(series[2]) for series in ask("TS.MGET", "FILTER", "kind=level")}) == 1
    ask("FT.DROPINDEX", "purses")
    writer.delete("ends", *(f"{kind}:{end}" for kind in ("job", "purse", "level") for end in ENDS))
