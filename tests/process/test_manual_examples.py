"""The examples at the beginning of the manual's pages run as written, and print what the pages show."""

import re
import shlex
import subprocess

import pytest

from tests.process.node import ROOT

pytestmark = pytest.mark.process

PROMPT = re.compile(r"^127\.0\.0\.1:6379(?:\(TX\))?> (.*)\n", re.MULTILINE)
DURATION = re.compile(r"^\(\d+\.\d+s\)\n", re.MULTILINE)  # redis-cli prints it after a slow command


def first_block(page, beginning):
    return re.search(rf"^```{beginning}(.*?)^```", (ROOT / f"docs/{page}.md").read_text(), re.MULTILINE | re.DOTALL)[1]


def check_session(node, page):
    node.client().flushall()
    options, _, session = first_block(page, r"\n\$ redis-cli").partition("\n")
    command = ["redis-cli", "-p", str(node.port), *(shlex.split(options) or ["--no-raw"])]
    typed = "\n".join(PROMPT.findall(session))
    printed = subprocess.run(command, input=typed, capture_output=True, text=True, check=True).stdout
    assert DURATION.sub("", printed) == PROMPT.sub("", session)


def run_program(node, page):
    exec(first_block(page, "python\n").replace("6379", str(node.port)), {})


@pytest.mark.parametrize("page", ["json", "bloom", "search", "series", "sql", "sql-tables"])
def test_a_pages_first_session(node, page):
    check_session(node, page)


def test_the_transfers(node):
    check_session(node, "transactions")
    run_program(node, "transactions")
    assert node.client().mget("balance:ann", "balance:bob") == [b"0", b"120"]


def test_the_retry_loop(node):
    run_program(node, "errors")
