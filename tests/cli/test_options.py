"""An option has its effect, or is refused."""

import socket
from concurrent.futures import ThreadPoolExecutor

import click
import pytest

from nodedb_node.cli.connect import LoginOptions, connect
from nodedb_node.cli.main import cli
from nodedb_node.errors import StartError
from nodedb_node.loadtest.main import take_doors

BENCH_DEFAULTS = {"user": "", "tls": False, "ca": "", "cert": "", "key": "", "insecure": False}


def test_a_user_without_a_password_file_does_not_become_the_default_user() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor(1) as pool:
        login = LoginOptions(f"127.0.0.1:{server.getsockname()[1]}", None, None, "ann", None, False, None, None, None)
        server.settimeout(90)
        connecting = pool.submit(connect, login, "--to")
        with server.accept()[0] as client:
            request = client.recv(100)
            client.sendall(b"-WRONGPASS no\r\n")
        assert request.split()[2::2] == [b"AUTH", b"ann"]
        with pytest.raises(StartError, match="--password-file"):
            connecting.result()


@pytest.mark.parametrize("option", [{"ca": "ca.pem"}, {"cert": "own.pem"}, {"insecure": True}])
def test_the_load_test_s_options_of_tls_imply_it(option: dict[str, object]) -> None:
    assert take_doors(["6379"], BENCH_DEFAULTS | option)[0].tls


def test_the_load_test_logs_in_a_user_without_a_password(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("REDISCLI_AUTH", raising=False)
    assert b"ann" in take_doors(["6379"], BENCH_DEFAULTS | {"user": "ann"})[0].preamble()[0]


def test_options_that_would_have_no_effect_are_refused() -> None:
    with pytest.raises(click.UsageError, match="--key needs --cert"):
        take_doors(["6379"], BENCH_DEFAULTS | {"key": "own.key"})
    with pytest.raises(click.UsageError, match="--wait applies"):
        cli.main(["node", "drain", "2", "--cancel", "--wait"], standalone_mode=False)
