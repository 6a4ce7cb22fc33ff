"""Every engine serves on one node with several workers, and has its data after the node was killed."""

import random
from types import SimpleNamespace

import pytest

from tests.process.node import PATIENT, node, wait_for
from tests.process.test_cold_series import LEFT_BYTES, check, fill, memory
from tools.support import trial

pytestmark = pytest.mark.process


def test_every_engine_keeps_its_data_through_a_crash(tmp_path):
    (tmp_path / "objects").mkdir()
    cold = {"series.cold_url": (tmp_path / "objects").as_uri(), "series.cold_after_s": 0}
    with node(tmp_path, PATIENT | cold | {"index.vector_set_members_min": 50}, workers=2) as one:
        client, samples = one.client(decode_responses=True), {}
        user = SimpleNamespace(port=one.port, ask=one.client(protocol=2, decode_responses=True).execute_command)
        trial.write_with_every_engine(user)
        for number in range(100):
            user.ask("VADD", "many", "VALUES", 16, *range(number, number + 16), number)
        fill(client, samples, random.Random(1), 7500)
        wait_for(lambda: memory(client) < LEFT_BYTES, "old samples to move to object storage", 120)
        one.kill_all()
        one.start()
        trial.read_with_every_engine(user)
        check(client, samples)
        wait_for(
            lambda: user.ask("VSIM", "many", "ELE", 7) and one.metric("vector_set_queries_total"),
            "the vector process to answer",
            60,
        )
