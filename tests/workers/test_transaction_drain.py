"""The sequencer stays paused until the engine has learned of a hand-over."""

from unittest.mock import Mock

from nodedb_node.native.timeouts import derive_timeouts
from workers.shard.transaction_drain import TransactionDrain


def test_only_the_latest_hand_over_resumes_the_sequencer():
    sequencer, timers, idle_work = Mock(), [], []
    loop = Mock(time=lambda: 0.0, call_later=lambda _, call, *args: timers.append(lambda: call(*args)))
    drain = TransactionDrain(sequencer, loop, idle_work.append, derive_timeouts(4000))

    def run_all(callbacks):
        while callbacks:
            callbacks.pop(0)()

    drain.run_when_drained(lambda: None)
    run_all(idle_work)
    drain.run_when_drained(lambda: None)  # the worker leads again, and an append is in flight
    run_all(timers)
    sequencer.resume.assert_not_called()
    run_all(idle_work)
    run_all(timers)
    sequencer.resume.assert_called_once()
