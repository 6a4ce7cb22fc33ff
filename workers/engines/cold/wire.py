"""The messages from a worker to its storage process. Data only."""

from __future__ import annotations

from msgspec import Struct

GONE = "ERR the object {name} is not in storage any more: check [series] cold_url, or restore the object"


class Open(Struct, frozen=True, tag="open"):
    """Opens the object store at this URL. Answer: null."""

    url: str
    data_dir: str  # where the node records the directories that it has used


class Put(Struct, frozen=True, tag="put"):
    """Writes an object. Answer: null, once it is stored."""

    name: str
    data: bytes


class Fetch(Struct, frozen=True, tag="fetch"):
    """Reads pieces of an object, or all of it. Answer: their bytes."""

    name: str
    starts: list[int] = []
    sizes: list[int] = []


class ListObjects(Struct, frozen=True, tag="names"):
    """Lists the names of all objects in a folder."""

    folder: str


class Delete(Struct, frozen=True, tag="delete"):
    """Deletes objects. Answer: null."""

    names: list[str]


ToStorage = Open | Put | Fetch | ListObjects | Delete
