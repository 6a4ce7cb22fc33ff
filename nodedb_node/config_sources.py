"""Reads settings from a file's text, the environment and flags, and writes them as TOML. Flags win.

Invariant: a Config that `resolve` returns has passed its bounds and the relations between its limits. Pure: the caller
reads the file and the environment.
"""

import re
from collections.abc import Iterator, Mapping
from types import UnionType
from typing import Annotated, Any, Literal, NamedTuple, Union, get_args, get_origin, get_type_hints

import msgspec
from msgspec import Struct

from nodedb_node import spelling
from nodedb_node.config import LONG_SCRIPT_MS, Config, cross_setting_errors


class ConfigError(ValueError):
    """Configuration that cannot be used; one line per problem."""

    def __init__(self, problems: list[str]) -> None:
        super().__init__("\n".join(problems))
        self.problems = problems


Sections = dict[str, dict[str, object]]


class SettingSpec(NamedTuple):
    """The description of one setting, for docs, `config print` and messages."""

    section: str
    name: str
    hint: Any
    default: object
    unit: str
    reason: str

    @property
    def expected(self) -> str:
        return _describe_allowed_values(self.hint)


SECTIONS: dict[str, type[Struct]] = get_type_hints(Config)
_HINTS = {name: get_type_hints(section, include_extras=True) for name, section in SECTIONS.items()}


def all_settings() -> Iterator[SettingSpec]:
    """Yields every setting, in the order of config.py."""
    for section, hints in _HINTS.items():
        defaults = SECTIONS[section]()
        for name, hint in hints.items():
            meta = _setting_metadata(hint)
            yield SettingSpec(section, name, hint, getattr(defaults, name), meta.title, meta.description)


def _setting_metadata(hint: Any) -> Any:
    return next(m for m in hint.__metadata__ if m.title is not None)


def resolve(text: str, file: str, env: Mapping[str, str], flags: Sections) -> Config:
    """Merges defaults, file, environment and flags, in rising priority. Raises ConfigError with all problems."""
    problems: list[str] = []
    values: Sections = {name: {} for name in SECTIONS}
    for source in (
        _settings_from_file(text, file, problems),
        _settings_from_env(env, problems),
        _settings_from_flags(flags, problems),
    ):
        for section, pairs in source.items():
            values[section].update(pairs)
    if not problems:
        config = _with_time_for_scripts(msgspec.convert(values, Config))
        problems = list(cross_setting_errors(config))
        if not problems:
            return config
    raise ConfigError(problems)


def _with_time_for_scripts(config: Config) -> Config:
    """Raises the deadline to three times a long script limit, since a script may run twice before its writes apply."""
    clients = config.clients
    if clients.script_ms_max <= LONG_SCRIPT_MS or clients.deadline_ms >= 3 * clients.script_ms_max:
        return config
    longer = msgspec.structs.replace(clients, deadline_ms=3 * clients.script_ms_max)
    return msgspec.structs.replace(config, clients=longer)


def _suggest_quotes(text: str) -> str:
    """Returns a hint for the first setting whose value is no TOML, but would be in quotes."""
    import tomllib

    for line in re.finditer(r"^[ \t]*(\w+)[ \t]*=[ \t]*([^\s\"'\[{#\\][^\"#\\\n]*)", text, re.MULTILINE):
        try:
            tomllib.loads(line[0].strip())
        except tomllib.TOMLDecodeError:
            return f'; did you mean {line[1]} = "{line[2].strip()}"?'
    return ""


def _settings_from_file(text: str, file: str, problems: list[str]) -> Sections:
    if not text.strip():
        return {}
    import tomllib  # imported late, since it slows the start and only a file needs it

    try:
        raw = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        problems.append(f"{file}: not TOML: {error}{_suggest_quotes(text)}")
        return {}
    values: Sections = {}
    for section, pairs in raw.items():
        where = f"{file} line {_find_setting_line(text, section, None)}"
        if not isinstance(pairs, dict):
            found = _find_in_any_section(section)
            below = found[0] if found else _closest_name(section, SECTIONS) or "node"
            problems.append(f"{where}: {section}: belongs in the section [{below}]")
            continue
        for name, value in pairs.items():
            where = f"{file} line {_find_setting_line(text, section, name)}"
            _add_setting(values, section, name, value, where, problems)
        if not pairs and section not in SECTIONS:
            _add_setting(values, section, "", None, where, problems)
    return values


# Variables with the prefix that are not settings.
ENV_OTHER = frozenset({"NODEDB_CONFIG", "NODEDB_TEST_SEED"})

# Matches the variables that Kubernetes sets for a service named nodedb or nodedb-*. For nodedb-http, one is named like
# a setting, NODEDB_HTTP_PORT, and only its value distinguishes it.
SERVICE_LINK = re.compile(
    r"NODEDB_(\w+_)?(SERVICE_HOST=|SERVICE_PORT(_\w+)?=|PORT_\d+_(TCP|UDP|SCTP)(_\w+)?=|PORT=(tcp|udp|sctp)://)"
)


def _settings_from_env(env: Mapping[str, str], problems: list[str]) -> Sections:
    values: Sections = {}
    names = {f"NODEDB_{key.section}_{key.name}".upper(): key for key in all_settings()}
    for variable in sorted(env):
        if not variable.startswith("NODEDB_") or variable in ENV_OTHER:
            continue
        if SERVICE_LINK.match(f"{variable}={env[variable]}"):
            continue
        key = names.get(variable)
        if key is None:
            near = _suggest_env_variable(variable, names)
            if near:
                problems.append(f"{variable}: no such setting; did you mean {near}?")
        else:
            _add_setting(values, key.section, key.name, env[variable], variable, problems)
    return values


def _settings_from_flags(flags: Sections, problems: list[str]) -> Sections:
    values: Sections = {}
    for section, pairs in flags.items():
        for name, value in pairs.items():
            _add_setting(values, section, name, value, "command line", problems)
    return values


def _add_setting(values: Sections, section: str, name: str, value: object, where: str, problems: list[str]) -> None:
    """Check one value and keep it, or add a line that says where, what was expected, and the nearest known name."""
    if section not in SECTIONS:
        near = _closest_name(section, SECTIONS)
        problems.append(f"{where}: [{section}]: no such section" + (f"; did you mean [{near}]?" if near else ""))
        return
    hint = _HINTS[section].get(name)
    if hint is None:
        near = _suggest_setting_name(section, name)
        problems.append(f"{where}: [{section}] {name}: no such key" + (f"; did you mean {near}?" if near else ""))
        return
    try:
        types = [m.__origin__ if get_origin(m) is Annotated else m for m in _allowed_types(hint)]
        values.setdefault(section, {})[name] = msgspec.convert(
            spelling.convert_setting(value, types, _setting_metadata(hint).title), hint
        )
    except msgspec.ValidationError:
        problems.append(
            f"{where}: [{section}] {name}: expected {_describe_allowed_values(hint)}, got {_format_value(value)}"
        )


# The names that other programs (Redis, Docker, systemd) give to our settings.
OTHER_NAMES = {
    **dict.fromkeys(("cpus", "threads", "io_threads", "processes", "cpu_count"), "cpu.workers"),
    **dict.fromkeys(("cpuset", "cpuset_cpus", "affinity", "cpu_affinity", "cpuaffinity"), "cpu.cores"),
    **dict.fromkeys(("dir", "datadir", "data", "path"), "node.data_dir"),
    **dict.fromkeys(("host", "address", "listen"), "node.bind"),
    **dict.fromkeys(("maxclients", "max_connections"), "clients.connections_max"),
    **dict.fromkeys(("memory",), "store.memory_bytes_max"),
    **dict.fromkeys(("requirepass", "password"), "clients.password_file"),
    "port": "clients.port",
    "aclfile": "clients.users_file",
    "tcp_keepalive": "clients.keepalive_s",
    "loglevel": "log.level",
    "token": "http.token_file",
}


def _closest_name(word: str, words: Mapping[str, object], cutoff: float = 0.5) -> str | None:
    import difflib  # imported late, since only error messages need it

    found = difflib.get_close_matches(word, list(words), n=1, cutoff=cutoff)
    return found[0] if found else None


def _find_in_any_section(name: str) -> tuple[str, str] | None:
    """Section and key that a name means, whatever section it was given in."""
    plain = name.lower().replace("-", "_")
    if plain in OTHER_NAMES:
        section, _, key = OTHER_NAMES[plain].partition(".")
        return section, key
    found = [section for section, hints in _HINTS.items() if plain in hints]
    return (found[0], plain) if found else None


def _suggest_setting_name(section: str, name: str) -> str | None:
    """The key that the name means, in this section or another, or the nearest of this one."""
    found = _find_in_any_section(name)
    if found:
        return found[1] if found[0] == section else f"[{found[0]}] {found[1]}"
    return _closest_name(name, _HINTS[section])


def _suggest_env_variable(variable: str, names: Mapping[str, SettingSpec]) -> str | None:
    """The setting that a variable was meant to be; None: it has nothing to do with settings, as NODEDB_VERSION."""
    rest = variable.removeprefix("NODEDB_").lower()
    section, _, name = rest.partition("_")
    found = _find_in_any_section(rest) or (_find_in_any_section(name) if section in SECTIONS else None)
    if found:
        return f"NODEDB_{found[0]}_{found[1]}".upper()
    return _closest_name(variable, names, 0.5 if section in SECTIONS else 0.85)


def unknown_env_variables(env: Mapping[str, str]) -> list[str]:
    """Returns the NODEDB_ variables that resemble no setting. They are reported and ignored."""
    names = {f"NODEDB_{key.section}_{key.name}".upper() for key in all_settings()}
    ours = (name for name in sorted(env) if name.startswith("NODEDB_") and name not in ENV_OTHER)
    return [name for name in ours if name not in names and not SERVICE_LINK.match(f"{name}={env[name]}")]


def _find_setting_line(text: str, section: str, name: str | None) -> int:
    """The line of a key (or of its section's header, or of a dotted key); 1-based, 1 when it cannot be told."""
    header = re.compile(rf"\s*\[\s*[\"']?{re.escape(section)}[\"']?\s*\]")
    key = None if name is None else re.compile(rf"\s*[\"']?{re.escape(name)}[\"']?\s*=")
    dotted = re.compile(rf"\s*{re.escape(section)}\s*(\.\s*{re.escape(name or '')}|=)")
    inside, found = False, 1
    for number, line in enumerate(text.splitlines(), 1):
        if header.match(line):
            inside, found = True, number
        elif re.match(r"\s*\[", line):
            inside = False
        elif (inside and key is not None and key.match(line)) or (not inside and dotted.match(line)):
            return number
    return found


def _allowed_types(hint: Any) -> list[Any]:
    """The plain types, Literals and Annotated bounds that a hint allows."""
    if get_origin(hint) is Annotated:
        inner, *metas = get_args(hint)
        bounds = [m for m in metas if m.ge is not None or m.min_length is not None or m.pattern]
        found = _allowed_types(inner)
        return [Annotated[m, bounds[0]] if bounds and get_origin(m) is not Annotated else m for m in found]
    if get_origin(hint) in (Union, UnionType):
        return [member for arg in get_args(hint) for member in _allowed_types(arg)]
    return [hint]


def _describe_allowed_values(hint: Any) -> str:
    words = []
    for member in _allowed_types(hint):
        base, bound = (member.__origin__, member.__metadata__[0]) if get_origin(member) is Annotated else (member, None)
        if get_origin(base) is Literal:
            words += [f'"{choice}"' for choice in get_args(base)]
        elif base is bool:
            words.append("true or false")
        elif base is int and bound and bound.le is None:
            words.append(f"an integer from {bound.ge}")
        elif base is int:
            words.append(f"an integer {bound.ge}..{bound.le}" if bound else "an integer")
        elif get_origin(base) is list:
            words.append(f"a list of: {_describe_allowed_values(get_args(base)[0])}")
        elif bound and bound.pattern:
            words.append(bound.description)
        else:
            words.append("a string that is not empty" if bound else "a string")
    return " or ".join(words)


def _format_value(value: object) -> str:
    text = f'"{value}"' if isinstance(value, str) else str(value).lower() if isinstance(value, bool) else str(value)
    return text if len(text) <= 80 else text[:77] + "..."


def to_toml(config: Config) -> str:
    """The configuration as a file that resolves to it, each key with its unit and reason."""
    lines = []
    for section, hints in _HINTS.items():
        lines.append(f"[{section}]")
        for key in all_settings():
            if key.section == section and key.name in hints:
                value = getattr(getattr(config, section), key.name)
                lines.append(f"{key.name} = {toml_value(value)}  # {key.unit}; {key.reason}")
        lines.append("")
    return "\n".join(lines)


def toml_value(value: object) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str):
        escaped = value.replace("\\", "\\\\").replace('"', '\\"')
        return f'"{escaped}"'
    if isinstance(value, list):
        return "[" + ", ".join(toml_value(item) for item in value) + "]"
    return str(value)
