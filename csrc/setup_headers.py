"""Which headers the compiler finds, and which Debian package has those that are missing."""

import subprocess
import sys

REQUIRED = (
    ("lmdb.h", "liblmdb-dev"),
    ("liburing.h", "liburing-dev"),
    ("openssl/ssl.h", "libssl-dev"),
    ("lua5.1/lua.h", "liblua5.1-0-dev"),
    ("xxhash.h", "libxxhash-dev"),
    ("utf8proc.h", "libutf8proc-dev"),
)


def found(*headers: str) -> bool:
    """Whether a program may include all of them."""
    return _preprocess(*headers).returncode == 0


def declares(header: str, name: str) -> bool:
    """Whether the header is there, and new enough to have this name."""
    return name in _preprocess(header).stdout


def _preprocess(*headers: str) -> subprocess.CompletedProcess[str]:
    lines = "".join(f"#include <{header}>\n" for header in headers)
    argv = ["cc", "-E", "-x", "c", "-"]
    try:
        return subprocess.run(argv, input=lines, text=True, capture_output=True, check=False)
    except OSError:
        sys.exit("nodedb-node is compiled when it is installed, and there is no C compiler: install gcc")


def require(*wanted: tuple[str, str]) -> None:
    """Ends the program when a header of (header, package) is missing, and says what to install."""
    missing = [(header, package) for header, package in wanted if not found(header)]
    if missing:
        headers, packages = zip(*missing, strict=True)
        sys.exit(f"nodedb-node needs {', '.join(headers)}: install what Debian calls {' '.join(packages)}")
