/* samples.h: blocks of a time series: samples in order of time, coded in a few bytes each. Pure.
 *
 * A block is the codes of its samples and then, in 3 or 28 bytes, how it ends. The time of the first one is known beside it. An open
 * block ends with the state from which the next sample is coded. The contents of a block follow from its samples and their number
 * alone, so replicas hold the same. The bytes are in docs/internals/formats/series.md.
 */
#ifndef ND_SAMPLES_H
#define ND_SAMPLES_H
#include "base/nd.h"

#define SAMPLES_MAX 1024       /* of a block */
#define SAMPLES_CLOSED_MAX 463 /* bytes of a closed block: two of them, with their keys, fill a page of the store */
#define SAMPLES_OPEN_MAX 488   /* the same with the longer end */
#define SAMPLES_ADDED_MAX 48   /* of what samples_append writes */

/* Adds a later sample to an open block: `out` takes the place of the block's last *cut bytes. Returns how many there are; 0: the block
 * is full. */
uint32_t samples_append(const uint8_t *block, uint32_t len, int64_t ts, double v, uint8_t out[SAMPLES_ADDED_MAX],
                        uint32_t *cut);
/* Codes as many of the n samples as a block holds: returns how many. *len: bytes written to `out`. */
uint32_t samples_write(const int64_t *ts, const double *v, uint32_t n, bool open, uint8_t out[SAMPLES_OPEN_MAX],
                       uint32_t *len);
/* All samples of a block that begins at `first`: returns how many. Bytes that are no block give some samples, or none. */
uint32_t samples_read(int64_t first, const uint8_t *block, uint32_t len, int64_t ts[SAMPLES_MAX],
                      double v[SAMPLES_MAX]);
uint32_t samples_count(const uint8_t *block, uint32_t len);
bool samples_are_open(const uint8_t *block, uint32_t len);
/* The last sample of an open block. */
double samples_last(const uint8_t *block, uint32_t len, int64_t *ts);
/* How many bytes an open block loses when it is closed, behind which samples_close writes its end. */
uint32_t samples_close(const uint8_t *block, uint32_t len, uint8_t end[3]);
#endif
