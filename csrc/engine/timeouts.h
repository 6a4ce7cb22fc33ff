/* timeouts.h: every timeout that follows from [clients] deadline_ms, for C and Python. Pure.
 *
 * Their order matters. Whoever is further from the client gives up first, so that the client gets that party's precise
 * error instead of UNKNOWN. Remedies, such as sending a request again, come before anyone gives up.
 */
#ifndef ND_TIMEOUTS_H
#define ND_TIMEOUTS_H
#include "base/nd.h"

/* cffi:begin */
#define ND_RETRY_PERCENT 80 /* the part of a time limit for which a request waits out temporary failures */

typedef struct nd_timeouts {    /* shortest first */
    uint32_t notice_ms;         /* a queued command is due a progress notice */
    uint32_t chunk_ms;          /* a transfer's chunk was slow, so the next is smaller */
    uint32_t optional_ms;       /* a step that only saves work is abandoned */
    uint32_t silence_ms;        /* a request is sent again, or its receiver counts as stuck */
    uint32_t lift_admission_ms; /* admitted work has stalled, so the limit on it is lifted */
    uint32_t locks_ms;          /* a write must hold its locks, or be in a batch that keeps others from its keys */
    uint32_t retry_ms;          /* an engine stops waiting out temporary failures */
    uint32_t forward_ms;        /* a command that waits for another node fails */
    uint32_t last_notice_ms;    /* a later notice might arrive after the client has had its error */
    uint32_t command_ms;        /* a command without progress gets DEADLINE or UNKNOWN */
    uint32_t forget_ms;         /* the client has long had its error, so work for it is dropped */
    uint32_t slow_silence_ms;   /* replaces silence_ms while the receiver has announced slow work */
    uint32_t drain_ms;          /* a change of the coordinator stops waiting for transactions that make progress */
} nd_timeouts;

/* `cpu_lag_ms` lengthens all of them (clients/cpu_lag.h). */
nd_timeouts nd_timeouts_derive(uint32_t deadline_ms, uint32_t cpu_lag_ms);
/* cffi:end */
#endif
