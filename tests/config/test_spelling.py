"""Ordinary spellings of settings read as what they mean, in files, variables and options alike; files as editors save
them."""

import codecs
from pathlib import Path

import pytest
from click.testing import CliRunner

from nodedb_node.cli.config import command
from nodedb_node.config_sources import ConfigError, resolve

MIB = 1 << 20


@pytest.mark.parametrize(
    ("key", "written", "read"),
    [
        ("store.dirty_bytes_max", "1GB", 1024 * MIB),
        ("store.dirty_bytes_max", "1 GiB", 1024 * MIB),
        ("store.dirty_bytes_max", " 64mb ", 64 * MIB),
        ("store.dirty_bytes_max", "1.5g", 1536 * MIB),
        ("store.dirty_bytes_max", "67_108_864", 64 * MIB),
        ("clients.deadline_ms", "5s", 5_000),
        ("clients.deadline_ms", "1.5 min", 90_000),
        ("clients.keepalive_s", "5m", 300),
        ("store.pause_us", "2ms", 2_000),
        ("peers.certificate_days", "24h", 1),
        ("cpu.reserved", "0-3, 8", [0, 1, 2, 3, 8]),
        ("cpu.reserved", "", []),
        ("cpu.workers", "AUTO", "auto"),
        ("cpu.pin", "On", True),
        ("clients.tls_auth_clients", "yes", "yes"),
        ("log.level", "INFO", "info"),
        ("log.level", "warn", "warning"),
        ("clients.port", "6380", 6380),
        ("clients.tls", "no", "off"),
        ("peers.certificate_days", "2 weeks", 14),
        ("node.bind", " 0.0.0.0 ", "0.0.0.0"),
        ("node.bind", "*", "0.0.0.0"),
    ],
)
def test_ordinary_spellings(key: str, written: str, read: object) -> None:
    section, _, name = key.partition(".")
    in_file = resolve(f'[{section}]\n{name} = "{written}"\n', "node.toml", {}, {})
    as_variable = resolve("", "", {f"NODEDB_{section}_{name}".upper(): written}, {})
    as_option = resolve("", "", {}, {section: {name: written}})
    for config in (in_file, as_variable, as_option):
        assert getattr(getattr(config, section), name) == read


@pytest.mark.parametrize(
    ("key", "written"),
    [
        ("clients.deadline_ms", "5GB"),
        ("clients.deadline_ms", "0.0015s"),
        ("store.dirty_bytes_max", "5s"),
        ("store.dirty_bytes_max", "a lot"),
        ("clients.port", "6k"),
        ("cpu.reserved", "0-x"),
        ("cpu.reserved", "3-"),
        ("cpu.reserved", "8-3"),
        ("log.level", "loud"),
    ],
)
def test_what_has_no_meaning_stays_refused(key: str, written: str) -> None:
    section, _, name = key.partition(".")
    with pytest.raises(ConfigError, match=f'expected .* got "{written}"'):
        resolve("", "", {}, {section: {name: written}})


def test_values_of_another_type_that_can_mean_one_thing_only() -> None:
    text = "[clients]\ntls = false\n[store]\ndirty_bytes_max = 1e8\nmemory_bytes_max = 1e9\n"
    config = resolve(text, "node.toml", {}, {})
    assert (config.clients.tls, config.store.dirty_bytes_max) == ("off", 100_000_000)
    with pytest.raises(ConfigError, match="got true"):  # with the plain ports, or without?
        resolve("[clients]\ntls = true\n", "node.toml", {}, {})


def test_a_key_outside_of_its_section_is_told_where_it_belongs() -> None:
    with pytest.raises(ConfigError, match=r"node.toml line 1: port: belongs in the section \[clients\]"):
        resolve("port = 7000", "node.toml", {}, {})


@pytest.mark.parametrize(
    ("mark", "encoding"),
    [
        (b"", "utf-8"),
        (codecs.BOM_UTF8, "utf-8"),
        (codecs.BOM_UTF16_LE, "utf-16-le"),
        (codecs.BOM_UTF16_BE, "utf-16-be"),
    ],
)
def test_a_file_reads_the_same_however_an_editor_saves_it(tmp_path: Path, mark: bytes, encoding: str) -> None:
    file = tmp_path / "node.toml"
    file.write_bytes(mark + '[node]\r\ndata_dir = "/var/größe"\r\n'.encode(encoding))
    done = CliRunner().invoke(command, ["print", "--config", str(file)], standalone_mode=False)
    assert done.exception is None and 'data_dir = "/var/größe"' in done.output
