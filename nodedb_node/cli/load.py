"""Loads the configuration for a subcommand from the file, the environment and the flags. Does I/O."""

import os

import msgspec
from msgspec import Struct

from nodedb_node.config import Config
from nodedb_node.config_sources import Sections, all_settings, resolve
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.spelling import as_utf8


def load_config(path: str | None, flags: Sections) -> Config:
    """Reads the configuration, expands ~ in its paths, and makes them absolute."""
    config = read_config(path, flags)
    changed: dict[str, Struct] = {}
    for key in all_settings():
        section: Struct = changed.get(key.section, getattr(config, key.section))
        written = getattr(section, key.name)
        if key.unit == "path" and written:
            place = expand_data_dir(written) if key.name == "data_dir" else os.path.expanduser(written)
            changed[key.section] = msgspec.structs.replace(section, **{key.name: os.path.abspath(place)})
    return msgspec.structs.replace(config, **changed)


def expand_data_dir(written: str) -> str:
    """Expands ~ in the path, unless a node exists only in a folder that is literally named ~."""
    home = os.path.expanduser(written)
    return written if is_data_dir(written) and not is_data_dir(home) else home


def is_data_dir(path: str) -> bool:
    return os.path.exists(os.path.join(path, "node.json"))


def read_config(path: str | None, flags: Sections) -> Config:
    """Reads the configuration. The file is `path`, or else $NODEDB_CONFIG, or else none."""
    path = path or os.environ.get("NODEDB_CONFIG")
    text = ""
    if path:
        try:
            with open(path, "rb") as file:
                text = as_utf8(file.read()).decode()
        except UnicodeDecodeError as error:
            raise StartError(ExitCode.CONFIG, f"{path}: not UTF-8 text: {error}; save it as UTF-8") from error
        except OSError as error:
            raise StartError(ExitCode.NO_INPUT, f"{path}: cannot be read: {error.strerror}") from error
    return resolve(text, path or "", os.environ, flags)
