"""The rules of the house, executed: arrows, purity, reachability, lengths, documentation, nothing unwired.

A list in this file is a debt or a decision that can be seen: it may shrink, and a row no longer needed fails too.
"""

import ast
import re
import tokenize
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent
PACKAGES = ("nodedb_node", "workers")
FUNCTION_LINES = 70

# Who may import whom; csrc (nodedb_node._native) imports nobody.
ARROWS = {"nodedb_node": {"nodedb_node"}, "workers": {"workers", "nodedb_node"}}

# What only files that do I/O may import.
IO_MODULES = {"asyncio", "os", "random", "secrets", "select", "signal", "socket", "subprocess", "threading", "time"}
IO_MODULES |= {"uvloop"}

# Started by name: from the command line's table, or by the supervisor.
ENTRIES = {"nodedb_node.__main__", "nodedb_node.control.__main__", "workers.__main__", "workers.redistribute"}
ENTRIES |= {"nodedb_node.arrays"}  # imported by applications
ENTRIES |= {"workers.check", "workers.fill", "nodedb_node.mirror.__main__"}
ENTRIES |= {"nodedb_node.loadtest.__main__", "workers.engines.search.__main__", "workers.engines.sql.__main__"}

# Functions above the limit: (file, name) -> lines. They may only shrink.
LONG_FUNCTIONS: dict[tuple[str, str], int] = {}

# Words of other places than this project.
FOREIGN = re.compile(r"\b(todo|fixme|xxx|hack|pypi\.org|pythonhosted|debian\.org)\b|/work/|/root/", re.IGNORECASE)


@cache
def modules() -> dict[str, Path]:
    """Every module of the two packages by dotted name."""
    found = {}
    for package in PACKAGES:
        for path in sorted((ROOT / package).rglob("*.py")):
            parts = path.relative_to(ROOT).with_suffix("").parts
            found[".".join(parts[:-1] if parts[-1] == "__init__" else parts)] = path
    return found


@cache
def tree(path: Path) -> ast.Module:
    return ast.parse(path.read_text(), str(path))


@cache
def nodes(path: Path) -> list[ast.AST]:
    return list(ast.walk(tree(path)))


def tracked() -> list[Path]:
    """The project's own text files."""
    kinds = {".py", ".c", ".h", ".md", ".toml", ".txt", ".pyi"}
    roots = [ROOT / name for name in (*PACKAGES, "csrc", "tests", "tools", "docs", ".ci")]
    files = [path for root in roots for path in sorted(root.rglob("*")) if path.is_file()]
    files += [path for path in sorted(ROOT.iterdir()) if path.is_file()]
    scripts = [path for path in files if path.suffix == "" and path.parent.name in ("tools", ".ci")]
    return [path for path in files if path.suffix in kinds and path.name != "_native.c"] + scripts


def imports(path: Path) -> Iterator[tuple[str, int]]:
    """Absolute names imported anywhere in a file; `from a import b` gives a and a.b."""
    for node in nodes(path):
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield alias.name, node.lineno
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{path}:{node.lineno}: relative import"
            yield node.module or "", node.lineno
            for alias in node.names:
                yield f"{node.module}.{alias.name}", node.lineno


def does_io(path: Path) -> bool:
    """A file that does I/O says so in its docstring."""
    return "Does I/O" in (ast.get_docstring(tree(path)) or "")


def place(path: Path) -> str:
    return str(path.relative_to(ROOT))


def test_import_arrows() -> None:
    bad = [
        f"{place(path)}:{line}: {name}"
        for module, path in modules().items()
        for name, line in imports(path)
        if name.partition(".")[0] in {*PACKAGES, "tools", "tests"}
        and name.partition(".")[0] not in ARROWS[module.partition(".")[0]]
    ]
    assert not bad


# The packages of nodedb_node/, lowest first. A package imports only those before it, and the modules at the top level.
FLOORS = ["acl", "arrays", "clocks", "metadata", "raft", "membership", "old_data", "routing", "rpc", "native"]
FLOORS += ["storage", "host", "transport", "multiraft", "placement", "supervisor", "backup", "follow", "tabular"]
FLOORS += ["mirror", "admin", "control", "cli", "loadtest"]


def floor_of(module: str) -> int:
    """The place of a module's package in FLOORS; -1 for modules at the top level and outside nodedb_node/."""
    top, _, rest = module.partition(".")
    package = rest.partition(".")[0]
    return FLOORS.index(package) if top == "nodedb_node" and package in FLOORS else -1


def test_packages_import_only_lower_ones() -> None:
    assert sorted(FLOORS) == sorted(path.parent.name for path in (ROOT / "nodedb_node").glob("*/__init__.py"))
    bad = [
        f"{place(path)}:{line}: {name}"
        for module, path in modules().items()
        if module.startswith("nodedb_node.") and module != "nodedb_node.__main__"
        for name, line in imports(path)
        if floor_of(name) > floor_of(module)
    ]
    assert not bad, f"move the shared part to the lower package: {' < '.join(FLOORS)}"


# The same for workers/engines/sql/. Its other modules stand above all of these.
SQL_FLOORS = ["once", "reversible", "deadlines", "errors", "json_depth", "schema", "parse", "locks", "wire", "values"]
SQL_FLOORS += ["database", "statement_counts", "rewrite", "plan", "memory", "run", "txn", "read", "write", "ddl"]
SQL_FLOORS += ["session", "pgwire"]


def test_the_stages_of_sql_import_only_lower_ones() -> None:
    def stage_of(module: str) -> int:
        stage = module.split(".")[3]
        return SQL_FLOORS.index(stage) if stage in SQL_FLOORS else len(SQL_FLOORS)

    assert {path.parent.name for path in (ROOT / "workers/engines/sql").glob("*/__init__.py")} <= {*SQL_FLOORS}
    bad = [
        f"{place(path)}:{line}: {name}"
        for module, path in modules().items()
        if module.startswith("workers.engines.sql.")
        for name, line in imports(path)
        if name.startswith("workers.engines.sql.") and stage_of(name) > stage_of(module)
    ]
    assert not bad, f"move the shared part to the lower stage: {' < '.join(SQL_FLOORS)}"


def test_shared_support_imports_no_test_and_no_other_tool() -> None:
    bad = [
        f"{place(path)}:{line}: {name}"
        for path in sorted((ROOT / "tools/support").glob("*.py"))
        for name, line in imports(path)
        if name.startswith(("tests", "tools")) and not name.startswith("tools.support")
    ]
    assert not bad


def test_engines_are_independent() -> None:
    """sidecar/ imports no engine. Engines import neither each other, nor their registry, nor frontend/."""

    def part_of(module: str) -> str:
        found = re.match(r"workers\.(engines\.\w+|frontend|sidecar)", module)
        return found[1] if found else ""

    assert {part_of(module) for module in modules()} >= {"engines.search", "engines.sql", "engines.cold"}
    bad = [
        f"{place(path)}:{line}: {name}"
        for module, path in modules().items()
        if part_of(module) not in ("", "frontend", "engines.registry")
        for name, line in imports(path)
        if part_of(name) not in ("", "sidecar", part_of(module))
    ]
    assert not bad


def test_cores_do_no_io() -> None:
    bad = [
        f"{place(path)}:{line}: imports {name}"
        for path in modules().values()
        if not does_io(path) and path.name != "__main__.py"
        for name, line in imports(path)
        if name.partition(".")[0] in IO_MODULES
    ]
    assert not bad, "say 'Does I/O' in the module's docstring, or push the value in as an argument"


def test_a_core_does_not_read_files() -> None:
    bad = [
        f"{place(path)}:{node.lineno}"
        for path in modules().values()
        if not does_io(path)
        for node in nodes(path)
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id in ("open", "print", "input")
    ]
    assert not bad


def test_every_module_says_what_it_is() -> None:
    bad = [place(path) for path in modules().values() if len(ast.get_docstring(tree(path)) or "") < 30]
    assert not bad


def test_every_module_is_reachable_from_an_entry_point() -> None:
    known = modules()
    # A verb is imported by its name in the command line's table, a command family by its name in the workers' list.
    named = {f"nodedb_node.cli.{verb}" for verb in verbs()}
    reached: set[str] = set()
    todo = [name for name in (*ENTRIES, *named) if name in known]
    while todo:
        name = todo.pop()
        if name in reached:
            continue
        reached.add(name)
        todo += [name.rpartition(".")[0]] if name.rpartition(".")[0] in known else []
        todo += [other for other, _ in imports(known[name]) if other in known]
        todo += [word for word in strings(known[name]) if word in known]
    assert not sorted(name for name in set(known) - reached)


def verbs() -> list[str]:
    from nodedb_node.cli.main import VERBS

    return list(VERBS)


def strings(path: Path) -> Iterator[str]:
    """Text constants: modules imported or started by name, as the supervisor does."""
    for node in nodes(path):
        if isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield node.value
            yield f"{node.value}.__main__"


def test_every_verb_has_a_file() -> None:
    assert [verb for verb in verbs() if f"nodedb_node.cli.{verb}" not in modules()] == []


def functions(path: Path) -> Iterator[tuple[str, int]]:
    for node in nodes(path):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            assert node.end_lineno is not None
            yield node.name, node.end_lineno - node.lineno + 1


# A C function of this project starts in column 0 with its type, and ends with a brace in column 0.
C_FUNCTION = re.compile(
    r"^(?!typedef|struct|enum|union|static const|const|#)[a-z][\w\s\*]*?\b(\w+)\([^;{}]*\)\s*\{\n(.*?)^\}", re.M | re.S
)


def c_functions(path: Path) -> Iterator[tuple[str, int]]:
    for match in C_FUNCTION.finditer(path.read_text()):
        yield match[1], match[0].count("\n") + 1


def test_functions_are_short() -> None:
    found: dict[tuple[str, str], int] = {}
    for path in [*modules().values(), *sorted((ROOT / "csrc").rglob("*.c"))]:
        for name, lines in functions(path) if path.suffix == ".py" else c_functions(path):
            if lines > FUNCTION_LINES:
                found[place(path), name] = lines
    grown = {key: lines for key, lines in found.items() if lines > LONG_FUNCTIONS.get(key, FUNCTION_LINES)}
    assert not grown, f"above {FUNCTION_LINES} lines or longer than listed"
    slack = {key: lines for key, lines in LONG_FUNCTIONS.items() if found.get(key, 0) != lines}
    assert not slack, "shrunk: write the new length into the list, or take the row out"


def test_the_walk_of_a_write_names_functions_where_they_are() -> None:
    walk = "".join(path.read_text() for path in [ROOT / "ARCHITECTURE.md", *(ROOT / "docs/internals").glob("*.md")])
    named = re.findall(r"`([A-Za-z_.]+)`(?: and `([A-Za-z_.]+)`)?\s\(([a-z_/]+\.(?:py|c))\)", walk)
    assert len(named) > 40
    for first, second, file in named:
        text = (ROOT / file).read_text()
        for name in (first, second):
            word = name.rpartition(".")[2]
            defined = rf"(def|class) {word}\b" if file.endswith(".py") else rf"^[a-z].*\b{word}\("
            assert not name or re.search(defined, text, re.MULTILINE), f"{name} is not in {file}"


# The layers of csrc/, lowest first: what stands in one may use what stands in those before it.
LAYERS = ["base", "sequencer", "wal", "store", "json", "series", "search", "commands", "lua", "raft", "net"]
LAYERS += ["load", "engine", "clients", "channels", "waiting", "groups", "peers", "turn"]


def layer_of(path: Path) -> str:
    return path.relative_to(ROOT / "csrc").parts[0]


def test_the_layers_are_described_in_their_order() -> None:
    text = (ROOT / "ARCHITECTURE.md").read_text()
    table = text[text.index("| layer | what |") :].partition("\n\n")[0]
    rows = re.findall(r"^\| ([a-z/, ]+)/ \|", table, re.MULTILINE)
    assert [name for row in rows for name in row.split("/, ")] == LAYERS


def test_includes_go_one_way() -> None:
    bad = [
        f"{place(path)} includes {name}"
        for path in sorted((ROOT / "csrc").rglob("*.[ch]"))
        for name in re.findall(r'^#include "(\w+/[\w/]+\.h)"', path.read_text(), re.MULTILINE)
        if LAYERS.index(name.partition("/")[0]) > LAYERS.index(layer_of(path))
    ]
    order = " < ".join(LAYERS)
    assert not bad, (
        f"a lower layer may not know a higher one ({order}): return a value, or have the higher one set a hook"
    )


# A declaration at the beginning of a line of a header, or a definition in a source.
C_DECLARED = re.compile(
    r"^(?!typedef|static|return|struct \w+ \{)[a-z][\w \*]*?\b(\w+)\([^;{}]*\)[^;{}]*;", re.MULTILINE
)
C_DEFINED = re.compile(r"^(?!typedef|static)[a-z][\w \*]*?\b(\w+)\([^;{}]*\)\s*\{", re.MULTILINE)


def test_a_layer_declares_what_it_defines() -> None:
    """A prototype of another layer's function would be an include upstairs by another name."""
    code = {path: re.sub(r"/\*.*?\*/", "", path.read_text(), flags=re.S) for path in (ROOT / "csrc").rglob("*.[ch]")}
    defined = {(name, layer_of(path)) for path, text in code.items() for name in C_DEFINED.findall(text)}
    names = {name for name, _ in defined}
    bad = [
        f"{place(path)}: {name}"
        for path, text in sorted(code.items())
        for name in C_DECLARED.findall(text)
        if name in names and (name, layer_of(path)) not in defined
    ]
    assert not bad, "declare it in a header of the layer that defines it"


def test_wrapping_numbers_are_compared_in_one_way() -> None:
    """By serial_distance of csrc/base/serial.h, or by the helpers for the numbers of replies and forwarded commands."""
    files = (path for path in (ROOT / "csrc").rglob("*.[ch]") if re.search(r"\(int32_t\)\([^;]* - ", path.read_text()))
    assert {path.name for path in files} <= {"serial.h", "pipeline_impl.h", "forward_replies.c"}


# These may name an apply level up to that of the last release, besides nodedb_node/old_data/.
OLD_ENTRIES = "csrc/commands/old_entries.h"
STORED_LEVEL_CONDITIONS = {
    "nodedb_node/membership/cluster.py: CLUSTER_EPOCH",
    "workers/sentinel/discovery.py: ONE_MASTER",
}
LEVEL_AS_NUMBER = r"(?:\b[ec]->level|cluster\.level|level_in_use|apply_level) [<>]=? \d+"


def test_only_stored_data_depends_on_an_old_level() -> None:
    """No member is older than the last release, so nothing that is written or sent waits for one of its levels."""
    from nodedb_node.membership.levels import OLDEST
    from tools.docs.levels import features

    old = {name for name, level in features().items() if level <= OLDEST}
    uses = {
        (place(path), name or number)
        for path in [*modules().values(), *(ROOT / "csrc").rglob("*.[ch]")]
        for name, number in re.findall(
            rf"(?:ND_LEVEL_|levels\.|levels import )({'|'.join(old)})\b|({LEVEL_AS_NUMBER})", path.read_text()
        )
        if place(path) != "csrc/base/levels.h"
    }
    outside = {f"{file}: {use}" for file, use in uses if file != OLD_ENTRIES and "/old_data/" not in file}
    assert outside == STORED_LEVEL_CONDITIONS
    assert not old - {use for _, use in uses}, "nothing depends on these levels: delete their names"


def test_a_header_begins_with_its_name_and_what_it_is() -> None:
    headers = sorted((ROOT / "csrc").rglob("*.h"))
    assert [place(path) for path in headers if not path.read_text().startswith(f"/* {path.name}")] == []


# Settings without a reader; the set may only shrink.
UNREAD_SETTINGS: set[str] = set()


def test_every_setting_is_read_somewhere() -> None:
    from nodedb_node.config_sources import all_settings

    texts = [path.read_text() for name, path in modules().items() if name != "nodedb_node.config"]
    unread = [f"[{key.section}] {key.name}" for key in all_settings() if not any(reads(text, key) for text in texts)]
    assert not set(unread) - UNREAD_SETTINGS


def reads(text: str, key) -> bool:  # type: ignore[no-untyped-def]
    """`config.section.key`, or `.key` in a file that takes the section apart; binds are read by properties."""
    if key.name == "bind":
        return key.section == "node" or f"{key.section}_bind" in text
    if f".{key.name}" not in text:
        return False
    section = re.search(rf"\.{key.section}\b|\b{key.section.capitalize()}Section\b", text)
    return bool(section and re.search(rf"\.{key.name}\b", text))


def counters() -> list[str]:
    """Fields of nd_metrics."""
    header = (ROOT / "csrc/base/metrics.h").read_text()
    struct = re.search(r"typedef struct nd_metrics \{(.*?)\} nd_metrics;", header, re.S)
    assert struct
    body = re.sub(r"/\*.*?\*/", "", struct[1], flags=re.S)
    return [name.strip() for line in re.findall(r"(?:uint64_t|nd_hist)\s+([^;]+);", body) for name in line.split(",")]


# Counters without a producer; the set may only shrink.
UNPRODUCED_COUNTERS: set[str] = set()


def test_every_counter_has_a_producer() -> None:
    sources = [path.read_text() for path in [*(ROOT / "csrc").rglob("*.c"), *modules().values()]]

    def produces(text: str, name: str) -> bool:
        ways = (
            rf"(?:->|\.){name}\s*(?:(?:,[^=\n]*)?=[^=]|\+=|-=|\+\+|--)|\+\+\s*\w+(?:->|\.){name}\b",
            rf'(?:observe|histogram)\([^)]*"{name}"',
            rf"(?:nd_hist_add|__atomic_store_n)\(&[\w>.\-\[\]]*{name}\b",
        )
        return name in text and any(re.search(way, text) for way in ways)

    missing = [name for name in counters() if not any(produces(text, name) for text in sources)]
    assert not set(missing) - UNPRODUCED_COUNTERS


def test_every_kind_of_error_is_given() -> None:
    from nodedb_node.errors import Kind

    texts = [path.read_text() for name, path in modules().items() if name != "nodedb_node.errors"]
    texts += [path.read_text() for path in (ROOT / "csrc").rglob("*.c")]
    unused = [kind.name for kind in Kind if not any(re.search(rf'Kind\.{kind.name}\b|"{kind.name} ', t) for t in texts)]
    assert not unused


def test_no_foreign_words() -> None:
    bad = [
        f"{place(path)}:{number}: {line.strip()[:80]}"
        for path in tracked()
        if path.name != Path(__file__).name
        for number, line in enumerate(path.read_text(errors="replace").splitlines(), 1)
        if FOREIGN.search(line)
    ]
    assert not bad


def test_no_bare_except_and_no_swallowing() -> None:
    bad = []
    for path in modules().values():
        for node in nodes(path):
            if isinstance(node, ast.ExceptHandler):
                nothing = all(isinstance(child, ast.Pass) for child in node.body)
                if node.type is None or nothing:
                    bad.append(f"{place(path)}:{node.lineno}")
    assert not bad, "name the exception and do something, or use contextlib.suppress with the reason"


def test_no_type_ignore_without_its_code() -> None:
    bad = []
    for path in modules().values():
        if "ignore" not in path.read_text():
            continue
        with tokenize.open(path) as file:
            for token in tokenize.generate_tokens(file.readline):
                if token.type == tokenize.COMMENT and re.search(r"type:\s*ignore(?!\[)", token.string):
                    bad.append(f"{place(path)}:{token.start[0]}")
    assert not bad


@pytest.mark.parametrize("name", ["README.md", "ARCHITECTURE.md", "LICENSE", "docs/configuration.md"])
def test_documents_exist(name: str) -> None:
    assert (ROOT / name).stat().st_size > 500


def test_the_map_is_that_of_the_land() -> None:
    """ARCHITECTURE.md names every package, and no file that is not there; formats/README.md every format."""
    text = (ROOT / "ARCHITECTURE.md").read_text()
    packages = {path.parent for path in modules().values() if path.parent.parent.parent == ROOT}
    assert [path.name for path in sorted(packages) if not re.search(rf"[/ ,]{path.name}/", text)] == []
    roots = ("", "nodedb_node/", "workers/", "docs/", "nodedb_node/transport/")
    named = sorted(set(re.findall(r"\b[\w/-]*\w\.(?:py|h|c|md)\b", text)))
    assert [name for name in named if not any((ROOT / root / name).exists() for root in roots)] == []
    formats = (ROOT / "docs/internals/formats/README.md").read_text()
    assert [path.name for path in (ROOT / "docs/internals/formats").glob("[a-z]*.md") if path.name not in formats] == []


def test_the_list_of_tests_names_what_is_there() -> None:
    here = ROOT / "tests"
    named = re.findall(r"[\w/]+\.(?:py|h)\b|[a-z/]+/(?=[ ,|;:])", (here / "README.md").read_text())
    gone = [name for name in named if not (here / name).exists() and not (ROOT / name).exists()]
    assert len(named) > 60 and gone == []


def anchors(page: Path) -> set[str]:
    """The link targets that GitHub makes of a page's headings."""
    headings = re.findall(r"^#+ (.*)", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_links_between_documents_work() -> None:
    bad = []
    for path in [*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md"), ROOT / "tests/README.md"]:
        for target, anchor in re.findall(r"\]\(([^)#:\s]*)(?:#([^)]*))?\)", path.read_text()):
            page = path.parent / target if target else path
            if not page.exists() or (anchor and anchor not in anchors(page)):
                bad.append(f"{place(path)}: {target}#{anchor}")
    assert not bad


def test_the_internals_name_files_that_exist() -> None:
    text = "".join(path.read_text() for path in (ROOT / "docs/internals").rglob("*.md"))
    named = set(re.findall(r"\b(?:csrc|nodedb_node|workers|tests|tools)/[\w/]+\.(?:py|c|h)\b", text))
    assert len(named) > 100 and [name for name in sorted(named) if not (ROOT / name).exists()] == []
