"""Guards a `file:` store against a share that is not mounted. Does I/O.

Invariant: a node that has seen the store's marker never creates the store again. That would put samples on the local
disk, where other nodes cannot read them, and where the share hides them once it is back.
"""

import hashlib
from pathlib import Path
from urllib.parse import unquote, urlsplit

from nodedb_node.backup.objects import sync_with_parents
from workers.sidecar.link import Refused

MARKER = "in-use"
RECORDS = "cold-directories"  # in the data directory: an empty file for each store whose marker the node has seen
VANISHED = "TRYAGAIN the directory of [series] cold_url has vanished: mount it, or create the file {marker}"


def _create_file(path: Path) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch()
    sync_with_parents(path)


class StoreDirectory:
    """The directory of a `file:` URL, as one node knows it."""

    def __init__(self, url: str, data_dir: str) -> None:
        self._marker = Path(unquote(urlsplit(url).path), MARKER)
        self._record = Path(data_dir, RECORDS, hashlib.sha256(bytes(self._marker)).hexdigest()[:24])

    def require_mounted(self, *, create: bool = False) -> None:
        """Raises Refused if the store has vanished. `create` begins a store that this node has never seen."""
        if self._record.exists():
            if not self._marker.exists():
                raise Refused(VANISHED.format(marker=self._marker))
            return
        if create and not self._marker.exists():
            _create_file(self._marker)
        if self._marker.exists():
            _create_file(self._record)
