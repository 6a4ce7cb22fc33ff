/* remotewrite.h: the body of a Prometheus remote write as commands of clients: TS.MADD with the samples of each series, and the
 * TS.CREATE that a new one needs before. Pure.
 *
 * A series' key is its metric's name, a colon, and 16 characters that follow from all its labels, whatever their order. They stand
 * in the key for ever: its samples of tomorrow must find it. (Labels as text would repeat in every log entry and in the index of
 * labels, and their braces would say where the key lies.)
 */
#ifndef ND_REMOTEWRITE_H
#define ND_REMOTEWRITE_H
#include "base/nd.h"

/* cffi:begin */
#define ND_METRICS_BYTES_MAX 16777216 /* of a body, unpacked */

typedef struct nd_metrics_out {
    uint8_t *adds, *creates; /* commands, one behind the other */
    uint64_t *ends;          /* two for each TS.MADD: where it ends, and where the TS.CREATE of its series does */
    uint32_t n;
    uint64_t samples; /* in them */
    /* What is left out: */
    uint64_t infinite, histograms, exemplars;
    uint64_t mislabelled; /* samples of series without labels, with an unnamed label, or with one name twice */
} nd_metrics_out;

/* body: packed with Snappy. second: it is of version 2 of the protocol. retention_ms: of new series; 0 = for ever. Returns 0, -EINVAL:
 * it is no such body, or -EFBIG: it is too large. *out is to be freed in any case. */
int nd_metrics_read(const uint8_t *body, uint64_t n, bool second, int64_t retention_ms, nd_metrics_out *out);
void nd_metrics_free(nd_metrics_out *out);
/* cffi:end */
#endif
