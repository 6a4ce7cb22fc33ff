"""The two forms of a line of the log."""

import json
import logging

from nodedb_node.log import JsonFormatter, LogfmtFormatter

FIELDS = {"port": 6379, "pinned": False, "cores": [0, 1], "reason": 'a "b"\n\x1b[2J', "error": OSError("gone")}


def record() -> logging.LogRecord:
    made = logging.LogRecord("nodedb", logging.INFO, "", 0, "%s", ("worker serves",), None)
    made.fields = FIELDS
    return made


def test_logfmt_keeps_a_line_a_line() -> None:
    line = LogfmtFormatter("worker-0").format(record())
    assert 'level=info process=worker-0 msg="worker serves" port=6379' in line
    assert "\n" not in line and "\x1b" not in line


def test_json_keeps_numbers_and_lists() -> None:
    line = JsonFormatter("worker-0").format(record())
    assert "\n" not in line and "\x1b" not in line
    found = json.loads(line)
    assert found.pop("ts").endswith("Z")
    assert found == {"level": "info", "process": "worker-0", "msg": "worker serves"} | FIELDS | {"error": "gone"}
