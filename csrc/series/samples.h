/* samples.h: blocks of a time series: samples in order of time, coded in a few bytes each. Pure.
 *
 * A block is the codes of its samples and then, in 3 or 28 bytes, a trailer. The first sample's time is stored outside
 * it. An open block ends with the state from which the next sample is coded. The contents of a block follow from its
 * samples and their number alone, so replicas hold the same. The bytes are in docs/internals/formats/series.md.
 */
#ifndef ND_SAMPLES_H
#define ND_SAMPLES_H
#include "base/nd.h"

#define SAMPLES_MAX 1024       /* most samples in a block */
#define SAMPLES_CLOSED_MAX 463 /* bytes of a closed block: two of them, with their keys, fill a page of the store */
#define SAMPLES_OPEN_MAX 488   /* bytes of an open block, whose trailer is longer */
#define SAMPLES_ADDED_MAX 48   /* most bytes that samples_append writes */

/* Appends a later sample to an open block: `out` replaces its last *cut bytes. Returns the length of `out`, or 0 if the
 * block is full. */
uint32_t samples_append(const uint8_t *block, uint32_t len, int64_t ts, double v, uint8_t out[SAMPLES_ADDED_MAX],
                        uint32_t *cut);
/* Encodes as many of the n samples as fit in a block, and returns their number. *len gets the bytes written. */
uint32_t samples_write(const int64_t *ts, const double *v, uint32_t n, bool open, uint8_t out[SAMPLES_OPEN_MAX],
                       uint32_t *len);
/* Decodes a block that begins at time `first`, and returns the number of samples. Malformed bytes give some or none. */
uint32_t samples_read(int64_t first, const uint8_t *block, uint32_t len, int64_t ts[SAMPLES_MAX],
                      double v[SAMPLES_MAX]);
uint32_t samples_count(const uint8_t *block, uint32_t len);
bool samples_block_is_open(const uint8_t *block, uint32_t len);
/* Returns the last sample of an open block. */
double samples_last(const uint8_t *block, uint32_t len, int64_t *ts);
/* Closes an open block. Returns the number of bytes to cut off, which the trailer in `end` replaces. */
uint32_t samples_close_block(const uint8_t *block, uint32_t len, uint8_t end[3]);
#endif
