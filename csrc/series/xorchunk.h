/* xorchunk.h: samples as the chunks of Prometheus' streamed remote read. Pure.
 *
 * A chunk is a big-endian u16 count and a stream of bits: the first time and value in full, then the differences of the
 * times' differences, and the XOR of each value with the one before.
 */
#ifndef ND_XORCHUNK_H
#define ND_XORCHUNK_H
#include "base/nd.h"

/* cffi:begin */
/* Returns the most bytes that xorchunk_encode can need for n samples. */
size_t xorchunk_bytes_max(size_t n);
/* Writes n samples, whose times ascend and are not negative, as the field `chunks` of a ChunkedSeries message. `times`
 * has an i64 for each, and `values` the bits of an f64. Returns the number of bytes. */
size_t xorchunk_encode(const uint8_t *times, const uint8_t *values, size_t n, uint8_t *out);
/* cffi:end */
#endif
