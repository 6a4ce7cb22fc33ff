"""The pages that a key's owner sends to a script on another worker (csrc/groups/txn/lending.h)."""

import pytest

from tests.process.node import Node
from tools.support.wire import Connection

pytestmark = pytest.mark.process

OTHER_KEYS = [f"other:{number}" for number in range(8)]
ADD = "return #redis.call('TS.MADD', unpack(ARGV))"


def samples(key, first, end):
    return [word for i in range(first, end) for word in (key, i * i, repr(1 / i))]


def test_a_script_extends_a_series_that_one_command_filled_together_with_its_compaction(tmp_path):
    """Both series name their pages alike, and the owner's trial adds pages to the compaction, which it then undoes."""
    with Node(tmp_path, {"clients.copy_bytes_max": 0}, workers=4) as node, Connection(node.start().port, 60) as link:
        for tag in "abc":
            source, sums = f"{{{tag}}}source", f"{{{tag}}}sums"
            link.pipeline(("TS.CREATE", key) for key in (sums, source))
            link.call("TS.MADD", *samples(sums, 1, 900), *samples(source, 1, 900))
            link.call("TS.CREATERULE", source, sums, "AGGREGATION", "SUM", 1)
            keys = [source, *OTHER_KEYS]
            assert link.call("EVAL", ADD, len(keys), *keys, *samples(source, 900, 2000)) == 1100
            assert link.call("TS.GET", sums)[0] == 1998 * 1998
        assert node.metric("transactions_page_requests_total")
