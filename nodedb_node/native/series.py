"""csrc/commands/series/reduce.h: combines the samples of several series for GROUPBY … REDUCE. Pure: no call
does I/O."""

from nodedb_node._native import ffi, lib

SAMPLE_BYTES = 16


def reduce_samples(samples: bytes, reducer: str, back: bool, count: int, resp: int) -> bytes | None:
    """Reduces samples, encoded as nd.series returns them, to a client's reply. Returns None for an unknown reducer."""
    out = ffi.new("uint8_t **")
    size = lib.nd_series_reduce(samples, len(samples) // SAMPLE_BYTES, reducer.encode(), back, count, resp, out)
    if size < 0:
        return None
    try:
        return bytes(ffi.buffer(out[0], size))
    finally:
        lib.nd_series_free(out[0])
