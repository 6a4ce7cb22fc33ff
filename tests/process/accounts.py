"""Clients that move money between accounts, so that the sum shows whether each transaction is whole."""

import random
import threading
from contextlib import contextmanager, suppress

import redis

from tests.process.node import wait_for

ACCOUNTS, OPENING = 40, 100


def transfer(client: redis.Redis, rng: random.Random) -> None:
    """Moves money between two random accounts. Three in ten transfers use WATCH."""
    source, target = (b"account:%d" % i for i in rng.sample(range(ACCOUNTS), 2))
    amount = rng.randint(1, 50)
    with client.pipeline() as pipe:
        if rng.random() < 0.3:
            pipe.watch(source, target)
            balances = [int(pipe.get(key) or 0) for key in (source, target)]
            pipe.multi()
            pipe.mset({source: balances[0] - amount, target: balances[1] + amount})
        else:
            pipe.decrby(source, amount).incrby(target, amount)
        pipe.execute()


@contextmanager
def transfers(ports):
    """Clients move money between accounts, whose sum is 0, while the block runs. Yields a count of the transfers."""
    stop, done = threading.Event(), [0]

    def work(port):
        rng = random.Random(port)
        with redis.Redis(port=port) as client:
            while not stop.wait(0.03):
                with suppress(redis.RedisError):  # a changed account, or a node that is down
                    transfer(client, rng)
                    done[0] += 1

    threads = [threading.Thread(target=work, args=(port,)) for port in ports]
    for thread in threads:
        thread.start()
    try:
        yield lambda: done[0]
    finally:
        stop.set()
        for thread in threads:
            thread.join()


def balance(client):
    return sum(int(value or 0) for value in client.mget([f"account:{number}" for number in range(ACCOUNTS)]))


def some_more(done, count=30):
    before = done()
    wait_for(lambda: done() > before + count, "some transfers", 90)
