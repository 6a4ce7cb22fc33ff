"""The option DIALECT has its effect, or the query is refused."""

import pytest

from tests.search.client import Client
from workers.engines.search.dialects import AMBIGUOUS


@pytest.fixture(scope="module")
def client():
    client = Client("SCHEMA t TEXT u TEXT tag TAG n NUMERIC")
    for key, text in enumerate(["red fox", "red hen", "grey fox"]):
        client.put(str(key), t=text, u="den", tag="wild", n=str(key))
    return client


@pytest.mark.parametrize(
    "query", ["-red fox", "~red fox", "-red | fox", "@t:red fox", "@t:(red) fox", "red fox | hen", "hen | (red) fox"]
)
@pytest.mark.parametrize("command", ["ft.search", "ft.aggregate", "ft.explain"])
def test_dialect_1_refuses_what_it_would_group_differently(client, command, query):
    assert AMBIGUOUS in str(client.ask(command, query, "DIALECT", "1"))


@pytest.mark.parametrize(
    "query",
    ["fox -red", "(-red) fox", "@t:red @u:den", "@tag:{wild} fox", "@t:red @n:[0 0]", "(red fox) | hen", "red | hen"],
)
def test_dialect_1_runs_the_other_queries(client, query):
    assert client.ask("ft.search", query, "DIALECT", "1") == client.ask("ft.search", query) != [0]
