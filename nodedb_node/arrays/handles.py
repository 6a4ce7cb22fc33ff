"""`resize`, `append` and `update_attributes` for the arrays of a Store. Does I/O: it talks to a node.

zarr's own methods write the whole metadata as the array was opened, which would undo what others have done since. A
store cannot tell which open array a write comes from, so `patch_zarr_methods` wraps the three methods. Arrays in other
stores still get zarr's own.

Invariant: each change starts from the stored metadata and makes one version, or raises Conflict and changes nothing.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import wraps
from typing import Any

from zarr import AsyncArray
from zarr.storage import StorePath

from nodedb_node.arrays import layout, writing
from nodedb_node.arrays.dataset import ReadView
from nodedb_node.arrays.errors import ArrayError, Conflict, TooOld, Unavailable
from nodedb_node.arrays.opened import canonical_attributes, stale_array_error

ZARRS_OWN = {name: getattr(AsyncArray, name) for name in ("resize", "append", "update_attributes")}


async def _change_in_transaction(array: Any, change: Callable[[Any], Awaitable[object]]) -> Any:
    """Calls `change` with the array as it is stored now, in a transaction. Returns the metadata after it."""
    store, path, key = array.store_path.store, array.path, layout.metadata_key(array.path)
    store._check_writable()
    dataset = store.dataset

    async def attempt(view: ReadView) -> Any:
        _, (blob,) = await dataset.find(view, [key])
        stored = await array.codec_pipeline.opened.load_metadata(dataset, path, view, blob)
        place = StorePath(store.with_expected_blob(view, key, blob), path)
        now = AsyncArray(replace(stored, attributes=dict(stored.attributes)), place, array.config)
        await change(now)
        return now.metadata

    if store.view.stage:
        return await attempt(store.view)
    async for _ in writing.attempts_with_backoff():
        view = await dataset.begin()
        try:
            metadata = await attempt(view)
        except Unavailable:
            raise
        except Exception as error:
            with suppress(ArrayError):  # if the abort fails, the transaction expires
                await dataset.abort(view)
            if isinstance(error, TooOld):  # a short retention removed the version meanwhile
                continue
            raise
        with suppress(Conflict):
            await dataset.commit(view)
            break
    return metadata


def _reinitialize_array(array: Any, metadata: Any) -> None:
    AsyncArray.__init__(array, metadata, array.store_path, array.config)


async def resize(array: Any, *arguments: Any, **options: Any) -> None:
    """Resizes the array. Raises Conflict if its shape is stale, as the new shape was probably computed from it."""

    async def change(now: Any) -> None:
        if now.shape != array.shape:
            raise stale_array_error(array.store_path.store.dataset, array.path, f"was resized to {now.shape}")
        await ZARRS_OWN["resize"](now, *arguments, **options)

    _reinitialize_array(array, await _change_in_transaction(array, change))


async def append(array: Any, *arguments: Any, **options: Any) -> tuple[int, ...]:
    """Appends at the array's present end."""
    _reinitialize_array(
        array, await _change_in_transaction(array, lambda now: ZARRS_OWN["append"](now, *arguments, **options))
    )
    return tuple(array.shape)


async def update_attributes(array: Any, new_attributes: dict[str, Any]) -> Any:
    """Updates the attributes. zarr passes all of them, so Conflict is raised if one that the caller left unchanged was
    changed by another writer."""
    opened, wanted = array.codec_pipeline.opened, array.metadata.attributes | new_attributes

    async def change(now: Any) -> None:
        before, ours, theirs = (
            opened.attributes,
            canonical_attributes(wanted),
            canonical_attributes(now.metadata.attributes),
        )
        for name in sorted(before.keys() | theirs.keys()):
            if theirs.get(name) != before.get(name) == ours.get(name):
                raise stale_array_error(
                    array.store_path.store.dataset, array.path, f"has had its attribute {name!r} changed"
                )
        now.metadata.attributes.clear()
        await ZARRS_OWN["update_attributes"](now, wanted)

    await _change_in_transaction(array, change)
    array.metadata.attributes.update(new_attributes)
    opened.attributes = canonical_attributes(wanted)
    return array


def patch_zarr_methods() -> None:
    def wrap_method(ours: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
        @wraps(own := ZARRS_OWN[ours.__name__])
        async def method(array: Any, *arguments: Any, **options: Any) -> Any:
            in_store = getattr(array.codec_pipeline, "opened", None) is not None
            return await (ours if in_store else own)(array, *arguments, **options)

        return method

    for ours in (resize, append, update_attributes):
        setattr(AsyncArray, ours.__name__, wrap_method(ours))
