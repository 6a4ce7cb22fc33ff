"""The log of every process: lines on standard error, one per event, with the process's name; logfmt or JSON.

Invariant: a line is one write below PIPE_BUF where the event is short, so lines of several processes do not mix; values
that need it are quoted, control characters escaped. Nothing else in the node writes to standard error. Does I/O.
"""

import json
import logging
import re
import sys
import time

_LOGGER = logging.getLogger("nodedb")
_PLAIN = re.compile(r"[^\s\"=\\\x00-\x1f]+")


def setup(process: str, level: str, style: str = "logfmt") -> None:
    """Send this process's log, that of libraries too (from warning), to standard error; style: logfmt or json."""
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter({"logfmt": LogfmtFormatter, "json": JsonFormatter}[style](process))
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(logging.WARNING)
    _LOGGER.setLevel(level.upper())


class LogfmtFormatter(logging.Formatter):
    """Formats an event as logfmt: ts, level, process and msg, then the event's own fields."""

    def __init__(self, process: str) -> None:
        super().__init__()
        self.process = process

    def format(self, record: logging.LogRecord) -> str:
        return " ".join(f"{key}={quote_value(value)}" for key, value in self.pairs(record).items())

    def pairs(self, record: logging.LogRecord) -> dict[str, object]:
        """The names and values of a line, in their order."""
        ts = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created)) + f".{int(record.msecs):03d}Z"
        pairs: dict[str, object] = {"ts": ts, "level": record.levelname.lower(), "process": self.process}
        pairs["msg"] = record.getMessage()
        pairs.update(getattr(record, "fields", {}))
        if record.name != _LOGGER.name:
            pairs["logger"] = record.name
        if record.exc_info:
            pairs["trace"] = self.formatException(record.exc_info)
        return pairs


class JsonFormatter(LogfmtFormatter):
    """Formats each event as a JSON object, in which numbers, booleans and lists keep their types."""

    def format(self, record: logging.LogRecord) -> str:
        return json.dumps(self.pairs(record), default=str)


def quote_value(value: object) -> str:
    """A logfmt value: bare when it may be, else in quotes with escapes, always on one line."""
    text = ",".join(str(item) for item in value) if isinstance(value, list | tuple) else str(value)
    if _PLAIN.fullmatch(text):
        return text
    escaped = (
        text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n").replace("\r", "\\r").replace("\t", "\\t")
    )
    return '"' + "".join(char if char.isprintable() else f"\\x{ord(char):02x}" for char in escaped) + '"'


def _log_event(level: int, msg: str, fields: dict[str, object]) -> None:
    if _LOGGER.isEnabledFor(level):
        _LOGGER.log(level, "%s", msg, extra={"fields": fields})


def debug(msg: str, **fields: object) -> None:
    _log_event(logging.DEBUG, msg, fields)


def info(msg: str, **fields: object) -> None:
    _log_event(logging.INFO, msg, fields)


def warning(msg: str, **fields: object) -> None:
    _log_event(logging.WARNING, msg, fields)


def error(msg: str, **fields: object) -> None:
    _log_event(logging.ERROR, msg, fields)


def exception(msg: str, **fields: object) -> None:
    """Logs an error with the traceback of the exception being handled."""
    _LOGGER.error("%s", msg, exc_info=True, extra={"fields": fields})
