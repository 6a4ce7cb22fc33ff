"""Objects that a restored cluster or a promoted mirror has inherited: its rows name them in another cluster's folder.

That cluster deletes them once it has not needed them for [series] cold_keep_s. So the heir copies them into its own
folder, and looks there for an object that is gone.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from workers.engines.cold import records
from workers.engines.cold.cleanup import ObjectStore
from workers.engines.cold.wire import GONE, Fetch, ListObjects, Put
from workers.sidecar.link import Refused


async def fetch_inherited_object(storage: ObjectStore, owners: Sequence[str], asked: Fetch) -> list[bytes]:
    """Fetches an object, or else a copy of it. `owners` lists the folders of the cluster's ancestors, then its own."""
    for name in dict.fromkeys([asked.name, *(records.name_of_copy(owner, asked.name) for owner in reversed(owners))]):
        try:
            return list(await storage.call(replace(asked, name=name), list[bytes]))
        except Refused as error:
            if str(error) != GONE.format(name=name):
                raise
    raise Refused(GONE.format(name=asked.name))


async def copy_inherited_objects(
    storage: ObjectStore, owners: Sequence[str], folder: str, named: Collection[str]
) -> None:
    """Copies the referenced objects that this cluster's folder lacks. Objects that are already lost are skipped."""
    there = set(await storage.call(ListObjects(folder), list[str]))
    for name in sorted(named):
        if (own := records.name_of_copy(owners[-1], name)) not in there and own != name:
            try:
                (data,) = await fetch_inherited_object(storage, owners, Fetch(name))
            except Refused as error:
                if str(error) != GONE.format(name=name):
                    raise
            else:
                await storage.call(Put(own, data), None)
