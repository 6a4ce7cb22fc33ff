"""nodedb-node config print|lint|doc: prints, checks and documents the configuration. Does I/O: the environment."""

import os

import click

from nodedb_node.cli.load import read_config
from nodedb_node.config_sources import SECTIONS, SettingSpec, all_settings, to_toml, toml_value, unknown_env_variables

INTRODUCTION = """# Configuration

Generated from nodedb_node/config.py by `python -m tools.docs`.

A node needs no configuration. Each of these sources overrides the one before it:

1. The defaults below.
2. A TOML file, named by `--config FILE` or `NODEDB_CONFIG`. It can be UTF-8, or UTF-16 with a byte-order mark.
3. Environment variables named `NODEDB_SECTION_KEY`, such as `NODEDB_CLIENTS_PORT=6380`.
4. The options of `nodedb-node start`: `--data-dir` ([node] data_dir), `--bind` ([node] bind), `--zone` ([node] zone),
   `--port` ([clients] port), `--worker-port` ([clients] worker_port), `--http-port` ([http] port),
   `--peer-port` ([peers] port), `--peer-worker-port` ([peers] worker_port), `--peers` ([peers] security),
   `--workers` ([cpu] workers), `--cores` ([cpu] cores) and `--log-level` ([log] level).

Sizes and times can be strings with a unit: `"64MB"`, `"1 GiB"`, `"512k"` (always powers of 1024), `"5s"`, `"10 min"`.
Cores are a list, or a string such as `"0-3,8"`. Choices are case-insensitive, and `"yes"` and `"on"` mean `true`.

`nodedb-node config lint FILE` checks a file, and `nodedb-node config print` shows the effective configuration. An
unknown or invalid setting is an error (exit code 78) that names its location and the closest valid name. Variables that
Kubernetes creates for a service, such as `NODEDB_PORT=tcp://10.0.0.1:6379`, are ignored. Other variables that resemble
no setting, such as `NODEDB_VERSION`, are ignored with a warning.

These rules are checked at every start:

- `query_bytes_max`, `output_bytes_max` and `segment_bytes` hold the largest command (17 MiB), and `overflow_bytes` two.
- `memory_bytes_max` is at least twice `dirty_bytes_max`, and `backoff_first_ms` at most `backoff_max_ms`.
- `control_core` is not reserved, and no port is used twice.

The sizes of keys, values and log entries are [fixed](limits.md), as is the size of a batch (1 MiB or 4,096 commands).
"""


@click.group("config")
def command() -> None:
    """Print or check the configuration."""


@command.command("print")
@click.option("--config", "config_file", metavar="FILE", help="TOML configuration file (or set $NODEDB_CONFIG).")
def print_config(config_file: str | None) -> int:
    """Print the effective configuration as a commented TOML file."""
    click.echo(to_toml(read_config(config_file, {})), nl=False)
    return 0


@command.command("lint")
@click.argument("file", required=False)
def lint_config(file: str | None) -> int:
    """Check a file and the environment. Prints each problem and exits with 78 if there is any."""
    read_config(file, {})
    for name in unknown_env_variables(os.environ):
        click.echo(f"{name} is not a setting and is ignored")
    click.echo("ok")
    return 0


@command.command("doc")
def print_settings_reference() -> int:
    """Print the reference of all settings (docs/configuration.md)."""
    click.echo(render_settings_reference(), nl=False)
    return 0


def render_settings_reference() -> str:
    """docs/configuration.md."""
    parts = [INTRODUCTION]
    for section, kind in SECTIONS.items():
        parts.append(f"\n## [{section}]\n\n{kind.__doc__}\n\n")
        parts.append("| Key | Default | Values | Description |\n|---|---|---|---|\n")
        parts += [_setting_table_row(key) for key in all_settings() if key.section == section]
    return "".join(parts)


def _setting_table_row(key: SettingSpec) -> str:
    return f"| `{key.name}` | `{toml_value(key.default)}` | {_allowed_values(key)} | {key.reason} |\n"


def _allowed_values(key: SettingSpec) -> str:
    """Returns a short form of a setting's values for the manual, such as `0..65535` or `list of HOST:PORT`."""
    if "a string" in key.expected:
        return f"list of {key.unit}" if key.expected.startswith("a list") else key.unit
    return key.expected.replace("an integer ", "").replace("a list of:", "list of").replace(" or ", ", ")
