"""A Celery application with its broker and its results behind the Sentinel ports in $SENTINEL_PORTS.

As a program it sends tasks until it is killed, and prints a line for each result that a worker has returned.
"""

import os
import sys
import time

from celery import Celery

URL = ";".join(f"sentinel://127.0.0.1:{port}" for port in os.environ["SENTINEL_PORTS"].split())
OPTIONS = {"master_name": "mymaster", "sentinel_kwargs": {"retry": None}}  # as docs/failover.md advises

app = Celery("tasks", broker=URL, backend=URL)
app.conf.update(broker_transport_options=OPTIONS, result_backend_transport_options=OPTIONS)
app.conf.broker_channel_error_retry = True  # the processes of its own node die one by one, which can give -UNKNOWN


@app.task(name="double")
def double(number):
    return 2 * number


if __name__ == "__main__":
    while True:
        try:
            print(double.delay(21).get(timeout=2), flush=True)
        except Exception as error:  # noqa: BLE001 - an application goes on with its next request
            print(repr(error), file=sys.stderr, flush=True)
        time.sleep(0.2)
