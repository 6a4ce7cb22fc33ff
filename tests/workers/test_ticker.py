"""Which of a worker's ticks run its slow step."""

from workers.runtime.ticker import is_slow_step_due


def slow_steps(ticks):
    """Takes `b` for a busy tick and `c` for a calm one, and capitalises those that run the slow step."""
    calm = busy = 0
    found = ""
    for tick in ticks:
        calm = calm + 1 if tick == "c" else 0
        found += tick.upper() if is_slow_step_due(calm, busy) else tick
        busy = 0 if calm else busy + 1
    return found


def test_a_short_load_is_reported_on_every_tick():
    assert slow_steps("bbbcccccccc") == "BBBcccCcccC"


def test_a_lasting_load_is_reported_less_often_and_at_its_end():
    assert slow_steps("b" * 19 + "cccc") == "B" * 10 + "bbBbbbBbb" + "CccC"
