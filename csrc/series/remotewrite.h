/* remotewrite.h: the body of a Prometheus remote write as commands of clients: TS.MADD with the samples of each series,
 * and the TS.CREATE that a new one needs before. Pure.
 *
 * A series' key is its metric's name, a colon, and 16 characters that follow from all its labels, whatever their order.
 * This hash must never change, or later samples would miss their series. (Labels as text would repeat in every log
 * entry and in the index of labels, and their braces would act as a hash tag.)
 */
#ifndef ND_REMOTEWRITE_H
#define ND_REMOTEWRITE_H
#include "base/nd.h"

/* cffi:begin */
#define ND_METRICS_BYTES_MAX 16777216 /* largest decompressed body */
/* The bits of two NaNs of Prometheus: its mark for the end of a series, and the one that is a sample's value. */
#define ND_METRICS_STALE 0x7FF0000000000002
#define ND_METRICS_NAN 0x7FF8000000000001

typedef struct nd_metrics_out {
    uint8_t *adds, *creates; /* concatenated commands */
    uint64_t *ends;          /* two for each TS.MADD: where it ends, and where the TS.CREATE of its series does */
    uint32_t n;
    uint64_t samples; /* number of samples in the commands */
    /* Counts of the dropped data: */
    uint64_t histograms, exemplars;
    uint64_t mislabelled; /* samples of series without labels, with an unnamed label, or with one name twice */
} nd_metrics_out;

/* Converts a Snappy-compressed body. `second` selects protocol version 2. `retention_ms` applies to new series; 0 = for
 * ever. Returns 0, -EINVAL if it is malformed, or -EFBIG if it is too large. Free *out in any case. */
int nd_metrics_read(const uint8_t *body, uint64_t n, bool second, int64_t retention_ms, nd_metrics_out *out);
void nd_metrics_free(nd_metrics_out *out);
/* cffi:end */

#define METRICS_HASH_CHARS 16

typedef struct series_label {
    nd_arg name, value;
} series_label;

/* Whether remote write gives this key to the series with these labels, which must be sorted by name. */
bool metrics_is_key_of(const nd_arg *key, const series_label *labels, uint32_t n);
#endif
