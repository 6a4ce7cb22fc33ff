"""The structure of csrc/groups/: calls go down, and the documents give its layers and routes as the code has them."""

import re

from tests.test_tidy import C_DECLARED, C_DEFINED, ROOT

GROUPS = ROOT / "csrc/groups"
# Lowest first. The files of the directory itself are the highest layer.
LAYERS = ["requests", "rows", "log", "queues", "engines", "vshard", "txn", "scripts", "coordinator", "local", "groups"]
UPCALLS = GROUPS / "upcalls.h"
CODE = {path: re.sub(r"/\*.*?\*/", "", path.read_text(), flags=re.S) for path in sorted(GROUPS.rglob("*.[ch]"))}


def layer(path):
    return LAYERS.index(path.parent.name)


DEFINED_IN = {name: layer(path) for path, text in CODE.items() for name in C_DEFINED.findall(text)}


def test_includes_go_down():
    upward = [
        f"{path.name} includes {name}"
        for path, text in CODE.items()
        for name in re.findall(r'#include "groups/(.*)"', text)
        if layer(GROUPS / name) > layer(path) and GROUPS / name != UPCALLS
    ]
    assert not upward, "move the shared part to the lower layer"


def test_the_upward_calls_are_those_of_one_header():
    upward = {
        name
        for path, text in CODE.items()
        for name in re.findall(r"(?<![\w.>])(\w+)\(", text)
        if DEFINED_IN.get(name, 0) > layer(path)
    }
    assert upward == set(C_DECLARED.findall(CODE[UPCALLS]))


def test_the_layers_are_described_in_their_order():
    table = (ROOT / "ARCHITECTURE.md").read_text().partition("| folder | what |")[2].partition("\n\n")[0]
    assert re.findall(r"^\| (\w+)/", table, re.M) == LAYERS


def test_the_table_of_routes_is_that_of_the_code():
    page = (ROOT / "docs/internals/write-path.md").read_text()
    described = re.findall(r"^\| `(ROUTE_\w+)` \| (.*?) \|", page, re.M)
    header = (GROUPS / "coordinator/route.h").read_text().replace("\n     *", "")
    assert described == [(name, condition) for condition, name in re.findall(r"/\* (.*) \*/\s+(ROUTE_\w+)", header)]
    assert [name for name, _ in described] == re.findall(r"return (ROUTE_\w+)", CODE[GROUPS / "coordinator/route.c"])


def test_the_table_of_modes_is_that_of_the_code():
    described = re.findall(r"^ \*   ([A-Z_]+) +(\w+\.c)", (GROUPS / "scripts/run.h").read_text(), re.M)
    defined = [(name, path.name) for path, text in CODE.items() for name in re.findall(r"script_mode (\w+) =", text)]
    assert described and sorted(described) == sorted(defined)
