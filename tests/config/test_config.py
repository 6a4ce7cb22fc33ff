"""Three sources, one table: what wins, what is refused and in which words, and that the documentation is the table."""

import re
from pathlib import Path

import pytest

from nodedb_node.cli.config import render_settings_reference
from nodedb_node.cli.start import KEYS
from nodedb_node.config import BATCH_BYTES_MAX, ENTRY_BYTES_MAX, VALUE_BYTES_MAX, WORKERS_MAX, Config
from nodedb_node.config_sources import ConfigError, all_settings, resolve, to_toml, unknown_env_variables

ROOT = Path(__file__).resolve().parents[2]


def problems(
    text: str = "", env: dict[str, str] | None = None, flags: dict[str, dict[str, object]] | None = None
) -> list[str]:
    with pytest.raises(ConfigError) as caught:
        resolve(text, "node.toml", env or {}, flags or {})
    return caught.value.problems


def test_nothing_given_is_the_defaults() -> None:
    assert resolve("", "", {}, {}) == Config()


def test_flags_win_over_environment_over_file_over_default() -> None:
    text = "[clients]\nport = 1\nworker_port = 1\n[http]\nport = 1\n"
    env = {"NODEDB_CLIENTS_PORT": "2", "NODEDB_CLIENTS_WORKER_PORT": "2", "PATH": "/bin", "NODEDB_CONFIG": "node.toml"}
    config = resolve(text, "node.toml", env, {"clients": {"port": "3"}})
    assert (config.clients.port, config.clients.worker_port, config.http.port, config.wal.backend) == (3, 2, 1, "auto")


def test_printed_configuration_resolves_to_itself() -> None:
    config = resolve('[node]\ndata_dir = "a \\"b\\" \\\\c"\n[cpu]\nreserved = [1, 2]\npin = false\n', "", {}, {})
    assert config.node.data_dir == 'a "b" \\c'
    assert resolve(to_toml(config), "", {}, {}) == config


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("[clients]\nprot = 1", "node.toml line 2: [clients] prot: no such key; did you mean port?"),
        ("\n\n[client]\nport = 1", "node.toml line 4: [client]: no such section; did you mean [clients]?"),
        ("[zzz]", "node.toml line 1: [zzz]: no such section"),
        ("[wal]\nport = 1", "node.toml line 2: [wal] port: no such key; did you mean [clients] port?"),
        (
            "[http]\nport = 1\n[clients]\n\nport = 'x'",
            'node.toml line 5: [clients] port: expected an integer 0..65535, got "x"',
        ),
        ("clients.port = 70000", "node.toml line 1: [clients] port: expected an integer 0..65535, got 70000"),
        ("[cpu]\nworkers = 'all'", 'node.toml line 2: [cpu] workers: expected an integer 1..64 or "auto", got "all"'),
        ("[cpu]\npin = 1", 'node.toml line 2: [cpu] pin: expected true or false or "auto", got 1'),
        ("[cpu]\nnuma = 'maybe'", 'node.toml line 2: [cpu] numa: expected true or false, got "maybe"'),
        ("[cpu]\naffinity = '0-3'", "node.toml line 2: [cpu] affinity: no such key; did you mean cores?"),
        ("[node]\ncpus = 4", "node.toml line 2: [node] cpus: no such key; did you mean [cpu] workers?"),
        (
            "[clients]\ntls_handshake_ms = '5 GB'",
            'node.toml line 2: [clients] tls_handshake_ms: expected an integer 100..60000, got "5 GB"',
        ),
        ("[cpu]\nreserved = 3", "node.toml line 2: [cpu] reserved: expected a list of: an integer 0..4095, got 3"),
        ("[clients]\nmode = 'x'", 'node.toml line 2: [clients] mode: expected "forward" or "moved", got "x"'),
        ("[node]\ndata_dir = ''", 'node.toml line 2: [node] data_dir: expected a string that is not empty, got ""'),
        ("port = 1", "node.toml line 1: port: belongs in the section [clients]"),
    ],
)
def test_words_about_a_file(text: str, line: str) -> None:
    assert problems(text) == [line]


def test_not_toml_says_the_line() -> None:
    (line,) = problems("[clients]\nport 1\n")
    assert line.startswith("node.toml: not TOML: ") and "line 2" in line


def test_a_value_without_quotes_gets_a_hint() -> None:
    (line,) = problems("[cpu]\nworkers = 2\ncores = 0-1  # both\n")
    assert line.endswith('did you mean cores = "0-1"?')


def test_a_refused_name_is_told_its_alphabet() -> None:
    (line,) = problems('[node]\nzone = "\uff41"')
    assert "expected up to 63 ASCII letters, digits" in line


def test_words_about_the_environment_and_flags() -> None:
    env = {"NODEDB_CLIENTS_PROT": "1", "NODEDB_CPU_NUMA": "maybe"}
    found = problems("", env, {"clients": {"port": "x"}})
    assert found == [
        "NODEDB_CLIENTS_PROT: no such setting; did you mean NODEDB_CLIENTS_PORT?",
        'NODEDB_CPU_NUMA: [cpu] numa: expected true or false, got "maybe"',
        'command line: [clients] port: expected an integer 0..65535, got "x"',
    ]


def test_what_kubernetes_tells_of_services_is_no_setting() -> None:
    """As a pod beside the services `nodedb` and `nodedb-http` has it."""
    env = {}
    for service, port in (("NODEDB", "6379"), ("NODEDB_HTTP", "6480")):
        url = f"tcp://10.0.0.1:{port}"
        env |= {f"{service}_SERVICE_HOST": "10.0.0.1", f"{service}_SERVICE_PORT": port, f"{service}_PORT": url}
        env |= {f"{service}_SERVICE_PORT_REDIS": port, f"{service}_PORT_{port}_TCP": url}
        env |= {f"{service}_PORT_{port}_TCP_PROTO": "tcp", f"{service}_PORT_{port}_TCP_PORT": port}
        env |= {f"{service}_PORT_{port}_TCP_ADDR": "10.0.0.1"}
    assert resolve("", "", env, {}) == Config()
    assert resolve("", "", env | {"NODEDB_HTTP_PORT": "1"}, {}).http.port == 1
    assert unknown_env_variables(env) == []
    wrong = {"NODEDB_PORT": "6379", "NODEDB_CLIENTS_PORT_6379": "1"}
    assert [line.partition(":")[0] for line in problems("", env | wrong)] == sorted(wrong)


def test_variables_of_an_image_that_are_no_settings_are_passed_over() -> None:
    env = {"NODEDB_VERSION": "1.2", "NODEDB_HOME": "/opt/nodedb", "NODEDB_CPU_WORKERS": "1"}
    assert resolve("", "", env, {}).cpu.workers == 1
    assert unknown_env_variables(env) == ["NODEDB_HOME", "NODEDB_VERSION"]


@pytest.mark.parametrize(
    ("variable", "meant"),
    [
        ("NODEDB_PORT", "NODEDB_CLIENTS_PORT"),
        ("NODEDB_DATA_DIR", "NODEDB_NODE_DATA_DIR"),
        ("NODEDB_CPUS", "NODEDB_CPU_WORKERS"),
        ("NODEDB_CPU_CPUSET", "NODEDB_CPU_CORES"),
        ("NODEDB_CLIENT_PORT", "NODEDB_CLIENTS_PORT"),
        ("NODEDB_REQUIREPASS", "NODEDB_CLIENTS_PASSWORD_FILE"),
    ],
)
def test_variables_that_were_meant_to_be_settings_are_refused(variable: str, meant: str) -> None:
    assert problems("", {variable: "1"}) == [f"{variable}: no such setting; did you mean {meant}?"]


@pytest.mark.parametrize(
    ("variable", "value", "found"),
    [
        ("NODEDB_CPU_RESERVED", "0, 3", [0, 3]),
        ("NODEDB_CPU_RESERVED", "", []),
        ("NODEDB_CPU_PIN", "false", False),
        ("NODEDB_CPU_PIN", "auto", "auto"),
        ("NODEDB_HTTP_HOSTS", "db7, Db7.example.net", ["db7", "Db7.example.net"]),
        ("NODEDB_CPU_WORKERS", "2", 2),
        ("NODEDB_NODE_DATA_DIR", "42", "42"),
    ],
)
def test_values_as_text(variable: str, value: str, found: object) -> None:
    config = resolve("", "", {variable: value}, {})
    _, section, name = variable.lower().split("_", 2)
    assert getattr(getattr(config, section), name) == found


@pytest.mark.parametrize(
    "text",
    [
        "[store]\nmemory_bytes_max = 67108864",
        "[ring]\nbytes = 1048577",
        "[ring]\noverflow_bytes = 1048576",
        "[clients]\nquery_bytes_max = 1048576",
        "[clients]\noutput_bytes_max = 16777216",
        "[supervise]\nbackoff_first_ms = 6000",
        "[cpu]\nreserved = [1]\ncontrol_core = 1",
        "[clients]\nport = 6480",
        "[clients]\nworker_port = 6377\n[cpu]\nworkers = 4",
        "[http]\nbind = '0.0.0.0'\nport = 7000",
        "[peers]\nport = 6500",
        "[node]\nannounce = 'db-0.example:6379'",
        "[node]\nannounce = '0.0.0.0'",
        "[node]\nannounce = 'a host'",
        '[peers]\nfounders = ["a:1", "b:1"]',
        '[peers]\nsecret_file = "s"',
        '[peers]\nsecret_file = "s"\nfounders = ["a:1"]',
        '[peers]\nsecret_file = "s"\nfounders = ["a:1", "a:1"]',
        '[peers]\nsecret_file = "s"\nfounders = ["a:1", "b"]',
    ],
)
def test_each_relation_is_checked(text: str) -> None:
    section = re.search(r"\[\w+\]", text)
    (line,) = problems(text)
    assert section and section[0] in line


def test_every_default_is_within_its_bounds() -> None:
    text = to_toml(Config())
    assert resolve(text, "", {}, {}) == Config()


def test_limits_are_those_of_c() -> None:
    header = (ROOT / "csrc/base/nd.h").read_text()
    defined = {name: int(value) for name, value in re.findall(r"#define ND_(\w+) (\d+)$", header, re.MULTILINE)}
    assert defined["VALUE_BYTES_MAX"] == VALUE_BYTES_MAX
    assert defined["ENTRY_BYTES_MAX"] == ENTRY_BYTES_MAX
    assert defined["BATCH_BYTES_MAX"] == BATCH_BYTES_MAX
    assert defined["WORKERS_MAX"] == WORKERS_MAX


def test_every_key_has_a_unit_and_a_reason() -> None:
    for key in all_settings():
        assert key.unit and key.reason and "None" not in key.expected, key


def test_the_documentation_is_the_table() -> None:
    written = (ROOT / "docs/configuration.md").read_text()
    assert written == render_settings_reference(), "run: python -m tools.docs"


def test_the_settings_in_the_example_for_kubernetes_are_good() -> None:
    from tests.process.pods import environment, fields_of

    without_zone = fields_of(0) | {"metadata.labels['topology.kubernetes.io/zone']": ""}
    config = resolve("", "", environment(without_zone), {})
    assert config.peers.founders[0] == f"{config.node.announce}:{config.peers.port}" == "nodedb-0.nodes.shop.svc:6490"


def test_the_documentation_names_every_option_of_start() -> None:
    text = render_settings_reference()
    for option, (section, name) in KEYS.items():
        assert re.search(rf"`--{option.replace('_', '-')}`\s\(\[{section}\]\s{name}\)", text), option


@pytest.mark.parametrize(
    ("script_ms", "deadline_ms", "used_ms"), [(800, 100, 100), (10_000, 4_000, 30_000), (10_000, 90_000, 90_000)]
)
def test_the_deadline_leaves_time_for_long_scripts(script_ms: int, deadline_ms: int, used_ms: int) -> None:
    flags: dict[str, dict[str, object]] = {"clients": {"script_ms_max": script_ms, "deadline_ms": deadline_ms}}
    assert resolve("", "node.toml", {}, flags).clients.deadline_ms == used_ms
