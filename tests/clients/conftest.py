"""A command layer with its store, which the tests of one file share."""

import pytest

from tests.clients.command_harness import Harness


@pytest.fixture(scope="module")
def harness(tmp_path_factory):
    with Harness(tmp_path_factory.mktemp("store")) as opened:
        yield opened
