"""The file with the cluster's secret. Does I/O. It is read at each use, so a new secret needs no restart."""

from nodedb_node import spelling
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.membership import forming

FILE_BYTES_MAX = 4096


def derive_key_from_secret_file(path: str) -> bytes:
    """Returns the key that follows from the secret. Raises StartError if the file holds none."""
    try:
        with open(path, "rb") as file:
            raw = file.read(FILE_BYTES_MAX + 1)
        if len(raw) > FILE_BYTES_MAX:
            raise ValueError(f"it is larger than {FILE_BYTES_MAX} bytes")
        return forming.derive_key_from_secret(spelling.as_utf8(raw))
    except OSError as error:
        raise StartError(ExitCode.NO_INPUT, f"[peers] secret_file {path} cannot be read: {error.strerror}") from error
    except UnicodeDecodeError as error:
        line = f"[peers] secret_file {path} is not Unicode text: create one with openssl rand -hex 32"
        raise StartError(ExitCode.CONFIG, line) from error
    except ValueError as error:
        raise StartError(ExitCode.CONFIG, f"[peers] secret_file {path}: {error}") from error
