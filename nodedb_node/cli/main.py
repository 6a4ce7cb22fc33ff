"""The command line's entry point: loads a subcommand on demand, and turns errors into one line and an exit code.

Invariant: a user's mistake never ends in a traceback. Unused subcommands are not imported, so `start` is quick.
"""

import importlib

import click

from nodedb_node import __version__
from nodedb_node.config_sources import ConfigError
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host import privacy

VERBS = {
    "start": "Start a node in the foreground.",
    "status": "Show what a running node is doing.",
    "top": "Show what clients wait for, and who causes it.",
    "doctor": "Check this machine and data directory.",
    "check": "Find and repair damaged keys.",
    "scrub": "Verify the stored rows of a running node.",
    "config": "Print or check the configuration.",
    "backup": "Back up a node, running or stopped.",
    "archive": "Keep a continuous backup in a folder or bucket.",
    "restore": "Create a data directory from a backup or an archive.",
    "mirror": "Keep a read-only copy in another cluster, and take over there.",
    "verify": "Verify a backup.",
    "compact": "Shrink the files of a stopped node.",
    "import": "Import a Redis dump, or a CSV, JSON, Parquet or Excel file.",
    "export": "Write the result of an SQL query to a file, or copy all keys to Redis.",
    "recover": "Continue with one node after losing the others.",
    "putback": "Put back damaged files that a node has set aside.",
    "clone": "Turn copied data directories into a cluster of their own.",
    "wal": "Inspect or repair a write-ahead log.",
    "cert": "Manage the certificates between nodes.",
    "hash": "Check that all replicas hold the same rows.",
    "token": "Manage join tokens.",
    "node": "List, drain and remove nodes.",
    "group": "Show groups and choose their leaders.",
    "vshard": "Show the vShards with their sizes and loads.",
    "placement": "Show and control moves of groups between nodes.",
    "upgrade": "Finish a rolling upgrade.",
    "peer": "Test the connection to another node.",
}


class LazySubcommands(click.Group):
    """Loads the subcommand VERB from the attribute `command` of nodedb_node.cli.VERB."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(VERBS)

    def get_command(self, ctx: click.Context, name: str) -> click.Command | None:
        if name not in VERBS:
            return None
        command: click.Command = importlib.import_module(f"nodedb_node.cli.{name}").command
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Lists the subcommands without importing them."""
        with formatter.section("Commands"):
            formatter.write_dl(list(VERBS.items()))


@click.group(cls=LazySubcommands, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(__version__, message="nodedb-node %(version)s")
def cli() -> None:
    """A distributed database node that speaks the Redis protocol."""


def main() -> int:
    privacy.hide_secret_arguments()
    privacy.make_new_files_private()
    try:
        result = cli.main(prog_name="nodedb-node", standalone_mode=False)
    except click.exceptions.NoArgsIsHelpError as error:
        click.echo(error.ctx.get_help() if error.ctx else str(error))
        return ExitCode.USAGE.value
    except click.UsageError as error:
        return _print_error(
            f"{error.format_message()} (see {error.ctx.command_path if error.ctx else 'nodedb-node'} --help)",
            ExitCode.USAGE,
        )
    except click.Abort:
        return 130
    except ConfigError as error:
        return _print_error(str(error), ExitCode.CONFIG)
    except StartError as error:
        return _print_error(str(error), error.code)
    return int(result or 0)


def _print_error(text: str, code: ExitCode) -> int:
    for line in text.splitlines():
        click.echo(f"nodedb-node: {line}", err=True)
    return code.value
