/* snappy.h: decompresses raw Snappy blocks, as senders of metrics use them. Pure.
 *
 * A block is the uncompressed length, followed by literals and back-references.
 */
#ifndef ND_SNAPPY_H
#define ND_SNAPPY_H
#include "base/nd.h"

/* cffi:begin */
/* Returns the block's declared uncompressed length, or -EINVAL. */
int64_t snappy_length(const uint8_t *p, size_t n);
/* Decompresses into `out`, which must have the declared length. Returns false if the block is damaged. */
bool snappy_unpack(const uint8_t *p, size_t n, uint8_t *out, size_t length);
/* cffi:end */
#endif
