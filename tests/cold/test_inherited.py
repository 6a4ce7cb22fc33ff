"""A restored cluster and its original keep their objects apart."""

import asyncio

import pytest

from workers.engines.cold.inherited import copy_inherited_objects, fetch_inherited_object
from workers.engines.cold.wire import GONE, Fetch, ListObjects, Put
from workers.sidecar.link import Refused


class Bucket(dict):
    async def call(self, asked, _):
        match asked:
            case ListObjects(folder):
                return [name for name in self if name.startswith(folder)]
            case Put(name, data):
                self[name] = data
            case Fetch(name) if name in self:
                return [self[name]]
            case Fetch(name):
                raise Refused(GONE.format(name=name))
        return None


def test_an_heir_still_reads_what_the_original_has_deleted():
    bucket, named = (
        Bucket({"first/0001/a": b"a", "second/0001/b": b"b"}),
        {"first/0001/0", "first/0001/a", "second/0001/b"},
    )
    asyncio.run(copy_inherited_objects(bucket, ("first", "second"), "second/0001", named))
    del bucket["first/0001/a"]
    assert bucket == {"second/0001/a": b"a", "second/0001/b": b"b"}
    for owners in (("first", "second"), ("first", "second", "third")):
        assert asyncio.run(fetch_inherited_object(bucket, owners, Fetch("first/0001/a"))) == [b"a"]
    with pytest.raises(Refused, match="first/0001/0 is not in storage"):
        asyncio.run(fetch_inherited_object(bucket, ("first", "second"), Fetch("first/0001/0")))
