"""csrc/commands/series/reduce.h: what GROUPBY … REDUCE makes of the samples of several series. Pure: no call here
touches the world."""

from nodedb_node._native import ffi, lib

SAMPLE_BYTES = 16


def reduced(samples: bytes, reducer: str, back: bool, count: int, resp: int) -> bytes | None:
    """The samples of all series in the form that nd.series gives, as the reply to a client; None: nobody knows the
    reducer."""
    out = ffi.new("uint8_t **")
    size = lib.nd_series_reduce(samples, len(samples) // SAMPLE_BYTES, reducer.encode(), back, count, resp, out)
    if size < 0:
        return None
    try:
        return bytes(ffi.buffer(out[0], size))
    finally:
        lib.nd_series_free(out[0])
