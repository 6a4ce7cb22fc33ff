"""A server process that replies after known delays, to test the latencies that a load test reports."""

import contextlib
import heapq
import multiprocessing
import re
import selectors
import socket
import time

ANSWERS = {b"COMMAND": b"*1\r\n*3\r\n$4\r\nping\r\n:-1\r\n*1\r\n+fast\r\n", b"INFO": b"$0\r\n\r\n"}


def delay_s(number):
    """Returns the delay of the n-th PING: 5 ms, but 20 ms for every tenth and 50 ms for every hundredth."""
    return 0.05 if number % 100 == 0 else 0.02 if number % 10 == 0 else 0.005


def serve(listener, stalls):
    """Serves until it is killed. `stalls` maps the number of a PING to the seconds for which it freezes the server."""
    selector = selectors.DefaultSelector()
    selector.register(listener, selectors.EVENT_READ)
    due, number = [], 0
    while True:
        wait = max(0.0, due[0][0] - time.monotonic()) if due else None
        for key, _ in selector.select(wait):
            if key.fileobj is listener:
                link = listener.accept()[0]
                link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                selector.register(link, selectors.EVENT_READ)
                continue
            data = key.fileobj.recv(1 << 16)
            if not data:
                selector.unregister(key.fileobj)
                key.fileobj.close()
                continue
            now = time.monotonic()
            for name in re.findall(rb"\*\d+\r\n\$\d+\r\n(\w+)\r\n", data):
                if name in ANSWERS:
                    key.fileobj.sendall(ANSWERS[name])
                    continue
                number += 1
                heapq.heappush(due, (now + delay_s(number), number, key.fileobj))
                if number in stalls:
                    time.sleep(stalls[number])
        while due and due[0][0] <= time.monotonic():
            with contextlib.suppress(OSError):
                heapq.heappop(due)[2].sendall(b"+PONG\r\n")


@contextlib.contextmanager
def slow_server(stalls=()):
    """Runs the server in a child process, and yields its port."""
    with socket.create_server(("127.0.0.1", 0), backlog=200) as listener:
        process = multiprocessing.get_context("fork").Process(target=serve, args=(listener, dict(stalls)), daemon=True)
        process.start()
        try:
            yield listener.getsockname()[1]
        finally:
            process.kill()
            process.join()
