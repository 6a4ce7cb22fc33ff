"""An application of `tools/drill rolling`, with default settings. Arguments: redis-py or psycopg, and the port.

It writes until its input ends, and prints "ok ID" for each acknowledged write and "error TEXT" for each error.
"""

import itertools
import os
import sys
import threading
import time

import psycopg
import redis
from psycopg_pool import ConnectionPool

THREADS, PAUSE_S = 4, 0.02


def redis_writer(port):
    client = redis.Redis(host="127.0.0.1", port=port)

    def write(number):
        if number % 2:
            client.rpush("redis-py:ids", number)
        else:
            client.pipeline().rpush("redis-py:ids", number).incr("redis-py:transactions").execute()

    return write


def psycopg_writer(port):
    address = f"host=127.0.0.1 port={port} user=default"
    pool = ConnectionPool(address, min_size=THREADS, check=ConnectionPool.check_connection, open=True)

    def write(number):
        with pool.connection() as connection:
            connection.execute("INSERT INTO writes (id) VALUES (%s)", [number])
            connection.execute("UPDATE totals SET writes = writes + 1 WHERE id = %s", [number % THREADS])

    return write


def work(write, numbers, ending):
    while not ending.is_set():
        number = next(numbers)
        try:
            write(number)
            line = f"ok {number}\n"
        except (redis.RedisError, psycopg.Error) as error:
            line = f"error {error!r}\n"
        os.write(1, line.encode())
        time.sleep(PAUSE_S)


write = {"redis-py": redis_writer, "psycopg": psycopg_writer}[sys.argv[1]](int(sys.argv[2]))
ending, numbers = threading.Event(), itertools.count()
for _ in range(THREADS):
    threading.Thread(target=work, args=(write, numbers, ending)).start()
sys.stdin.read()
ending.set()
