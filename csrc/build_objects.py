"""The incremental, parallel build of C files, shared by setup.py, tools/ctest and the tests that compile csrc/.

An output is rebuilt only when its command or the content of one of its inputs has changed. The compiler reports the
inputs of an object, including system headers. Timestamps are not used, so switching branches and back costs nothing
for files that end up unchanged. Only the standard library is imported, because this runs before anything is installed.
"""

import fcntl
import hashlib
import json
import os
import platform
import re
import subprocess
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

CSRC = Path(__file__).resolve().parent
ROOT = CSRC.parent
BUILD = ROOT / "build"
EXTENSION_OBJECTS = BUILD / "extension"
LIBRARIES = ["lmdb", "uring", "ssl", "crypto", "lua5.1", "utf8proc", "pthread", "m"]
NEWER_LMDB = BUILD / "lmdb"  # tools/setup builds one here if the system's fails with large pages
BUNDLED_LIBRARIES = "libs"  # the directory beside the extension that gets a copy of it
# For the tests' programs, which never leave this checkout.
LINK_FLAGS = ["-Xlinker", f"-rpath={NEWER_LMDB}"] if (NEWER_LMDB / "liblmdb.so.0").exists() else []
QUIC_LIBRARIES = ["ngtcp2_crypto_gnutls", "ngtcp2", "gnutls"]
MAKE_WORD = re.compile(r"(?:\\.|[^\s\\])+")
# Replicas must compute the same bits: `char` is signed and no multiplication is fused with an addition.
MACHINE_FLAGS = {"x86_64": ["-msse4.2", "-ffp-contract=off"], "aarch64": ["-fsigned-char", "-ffp-contract=off"]}


class BuildError(Exception):
    """A compiler or linker failed. The text has its command and output."""


def machine_flags(machine: str = platform.machine()) -> list[str]:
    """The compiler's flags for a processor architecture. Ends the program if it is not supported."""
    if machine not in MACHINE_FLAGS:
        raise SystemExit(f"nodedb-node runs on {' and '.join(MACHINE_FLAGS)}, not on {machine}")
    return MACHINE_FLAGS[machine]


def is_quic(path: Path) -> bool:
    """Whether the file belongs to the optional QUIC carrier, which needs ngtcp2."""
    return path.parent == CSRC / "net" and path.name.startswith("quic")


def core_files(suffix: str = ".c") -> list[Path]:
    """All files of csrc/ with this suffix, at any depth, except those of the optional extensions."""
    return [path for path in sorted(CSRC.rglob(f"*{suffix}")) if not is_quic(path) and path.stem != "verbs"]


def quic_sources() -> list[Path]:
    """The sources of the QUIC carrier."""
    return [path for path in sorted(CSRC.rglob("*.c")) if is_quic(path)]


def object_path(source: Path, directory: Path) -> Path:
    """Objects mirror the source tree, so equal file names do not collide. Generated sources go by their name alone."""
    tracked = source.is_relative_to(ROOT) and not source.is_relative_to(BUILD)
    return (directory / (source.relative_to(ROOT) if tracked else source.name)).with_suffix(".o")


def compile_all(sources: Sequence[Path], command: Sequence[str], directory: Path) -> list[Path]:
    """Brings the objects in `directory` up to date on all cores, and returns them in the order of `sources`.

    `command` is the compiler with its flags; csrc/ is added to the include path. Raises BuildError.
    """
    digests: dict[str, str] = {}

    def compile_one(source: Path) -> None:
        output = object_path(source, directory)
        rule = output.with_suffix(".d")
        name = source.relative_to(ROOT) if source.is_relative_to(ROOT) else source
        argv = [*command, "-Icsrc", "-c", str(name)]
        if not _is_current(output, argv, digests):
            warned = _run([*argv, "-MD", "-MF", str(rule)], output)
            _record(output, argv, _prerequisites(rule.read_text()), digests, warned)

    largest_first = sorted(sources, key=lambda source: -source.stat().st_size)
    with _locked(directory), ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
        list(pool.map(compile_one, largest_first))
    return [object_path(source, directory) for source in sources]


def link(command: Sequence[str], objects: Sequence[Path], libraries: Sequence[str], output: Path) -> Path:
    """Brings a program or shared library up to date, and returns it. Raises BuildError."""
    inputs = [str(path) for path in objects]
    argv = [*command, *inputs, *LINK_FLAGS, *(f"-l{name}" for name in libraries)]
    with _locked(output.parent):
        if not _is_current(output, argv, {}):
            _record(output, argv, inputs, {}, warned=_run(argv, output))
    return output


@contextmanager
def _locked(directory: Path) -> Iterator[None]:
    """Parallel test processes build into the same directory, one at a time."""
    directory.mkdir(parents=True, exist_ok=True)
    with open(directory / ".lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _prerequisites(rule: str) -> list[str]:
    """The file names behind the colon of a make rule, as `cc -MD` writes it."""
    words = MAKE_WORD.findall(rule.replace("\\\n", " ").partition(": ")[2])
    return [re.sub(r"\\(.)", r"\1", word).replace("$$", "$") for word in words]


def _digest(name: str, digests: dict[str, str]) -> str:
    if name not in digests:
        digests[name] = hashlib.sha256((ROOT / name).read_bytes()).hexdigest()[:32]
    return digests[name]


def _record_path(output: Path) -> Path:
    return output.with_name(f"{output.name}.json")


def _is_current(output: Path, argv: list[str], digests: dict[str, str]) -> bool:
    try:
        record = json.loads(_record_path(output).read_text())
        unchanged = all(_digest(name, digests) == digest for name, digest in record["inputs"].items())
    except OSError, ValueError:  # never built, interrupted, or an input is gone
        return False
    if record.get("warned") and "-Werror" in argv:
        return False
    then, now = ([word for word in words if word != "-Werror"] for words in (record["command"], argv))
    return unchanged and then == now and output.exists()  # without a warning, -Werror changes nothing


def _record(output: Path, argv: list[str], inputs: list[str], digests: dict[str, str], warned: bool) -> None:
    record = {"command": argv, "warned": warned, "inputs": {name: _digest(name, digests) for name in inputs}}
    _record_path(output).write_text(json.dumps(record))


def _run(argv: list[str], output: Path) -> bool:
    """Runs a compiler or linker, and returns whether it warned.

    The record goes first, so an interrupted build is repeated. The old output is unlinked rather than overwritten,
    because a running process may have it mapped.
    """
    output.parent.mkdir(parents=True, exist_ok=True)
    _record_path(output).unlink(missing_ok=True)
    output.unlink(missing_ok=True)
    argv = [*argv, "-o", str(output)]
    done = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode:
        raise BuildError(f"{' '.join(argv)}\n{done.stdout}{done.stderr}")
    return bool(done.stderr)
