/* load.h: a load generator for servers that speak RESP: clients on sockets, requests made from templates, latencies as
 * histograms.
 *
 * One nd_load is a process's share of the clients. It is given what to send as a phase and runs that to its end in one
 * call, which blocks and needs nothing from outside meanwhile: an observer reads the time slices from shared memory. In
 * an open loop requests are due at times that do not depend on replies, and a latency counts from then on: a stalled
 * server is charged for all requests due meanwhile (no coordinated omission). In a closed loop each client sends its
 * next batch when it has all replies. A client has one connection for each target and sends a key's command to the
 * owner of its slot. A connection that breaks is reopened; what had been sent on it is lost, what had not is sent
 * later.
 */
#ifndef ND_LOAD_H
#define ND_LOAD_H
#include "base/nd.h"

/* cffi:begin */
#define ND_LOAD_OPS_MAX 32
#define ND_LOAD_TARGETS_MAX 255
#define ND_LOAD_BUCKETS 4352
#define ND_LOAD_ERRORS_MAX 16
#define ND_LOAD_TEXT_BYTES 160
#define ND_LOAD_WRONG_MAX 16
#define ND_LOAD_CHECKED_BYTES_MIN 16

#define ND_LOAD_TEXT 0 /* kinds of request pieces: literal bytes */
#define ND_LOAD_KEY 1  /* text and twelve digits, the key's number: the whole key */
#define ND_LOAD_INT 2  /* text and twelve digits: any number below `ints` */
#define ND_LOAD_DATA 3 /* a bulk string of random bytes with a length of the phase's sizes */

#define ND_LOAD_SEQUENTIAL 0 /* key distributions: each key once, in order */
#define ND_LOAD_UNIFORM 1
#define ND_LOAD_ZIPF 2   /* a few hot keys, spread over the key space */
#define ND_LOAD_LATEST 3 /* favours the most recently inserted keys */

#define ND_LOAD_READS 1   /* an op's flags: a nil reply is a miss */
#define ND_LOAD_INSERTS 2 /* takes the next key that nobody has written yet */
#define ND_LOAD_WRITES 4  /* sets the whole value, and records the acknowledged version */
#define ND_LOAD_CHECKS 8  /* reads the value, and verifies it against that record */

typedef struct nd_load_piece {
    uint32_t kind, len;
    const uint8_t *text;
} nd_load_piece;

typedef struct nd_load_op {
    uint32_t weight, flags;
    uint32_t first, count; /* the range of pieces that make up the request */
} nd_load_op;

typedef struct nd_load_phase {
    const nd_load_piece *pieces; /* borrowed until the phase ends, as ops and sizes */
    const nd_load_op *ops;
    const uint32_t *sizes; /* value lengths, chosen uniformly */
    uint32_t op_count, size_count, order, poisson;
    uint64_t keys, ints;
    /* Uses only the keys first, first + stride, ...; verified keys must belong to one process. */
    uint64_t first_key, stride;
    uint64_t requests, time_ns; /* the phase ends at either limit; 0 = no limit */
    uint64_t drain_ns;          /* how long to wait for replies afterwards */
    uint64_t slice_ns;
    double theta;       /* skew of the zipf and latest distributions, between 0 and 1 */
    double interval_ns; /* time between two requests; 0 = closed loop */
} nd_load_phase;

typedef struct nd_load_counts {
    uint64_t done, failed, missed; /* counts of all replies, of errors, and of nil replies to reads */
    uint64_t lost;                 /* sent, and never answered */
    uint64_t unsent;               /* open-loop requests that were due but unsent when the phase ended */
} nd_load_counts;

typedef struct nd_load_slice { /* the counts of a part of the phase */
    nd_load_counts counts;
    uint64_t broken; /* connections that broke */
    uint32_t latency[ND_LOAD_BUCKETS];
} nd_load_slice;

typedef struct nd_load_watch { /* one process's statistics, shared with the observer */
    uint64_t now;              /* the slice being written; earlier ones in the ring are complete */
    uint64_t slots;
    nd_load_slice ring[];
} nd_load_watch;

typedef struct nd_load_common { /* shared by all processes */
    uint64_t next_key;          /* the first key that nobody has written */
    uint32_t stop;              /* ends every phase */
} nd_load_common;

/* A key with a wrong value; versions count its writes, and 0 = not written by the test. */
typedef struct nd_load_wrong {
    uint64_t key;
    uint32_t acknowledged, found;
} nd_load_wrong;

typedef struct nd_load_error {
    uint64_t count;
    char text[ND_LOAD_TEXT_BYTES]; /* the first error with this code */
} nd_load_error;

typedef struct nd_load_result {
    uint64_t elapsed_ns; /* the phase's duration, without the final wait for replies */
    uint64_t broken, redirected, wrong_count;
    uint64_t late_ns_max; /* the generator's own lag: the longest that a request was due while a client was free */
    nd_load_counts counts[ND_LOAD_OPS_MAX];
    uint64_t latency[ND_LOAD_OPS_MAX][ND_LOAD_BUCKETS];
    nd_load_error errors[ND_LOAD_ERRORS_MAX];
    nd_load_wrong wrong[ND_LOAD_WRONG_MAX];
} nd_load_result;

typedef struct nd_load nd_load;
/* Creates a generator. Each connection first sends the preamble, which must get the given number of replies and no
 * error. */
nd_load *nd_load_new(uint32_t clients, uint32_t pipeline, uint64_t seed, const uint8_t *preamble, uint32_t preamble_len,
                     uint32_t preamble_replies, nd_load_common *common, nd_load_watch *watch);
void nd_load_free(nd_load *l);
/* Adds a server by numeric address, and returns its number or -errno. By default the first owns all slots. */
int nd_load_add_target(nd_load *l, const char *address, uint16_t port);
void nd_load_assign_slots(nd_load *l, uint32_t first, uint32_t last, uint32_t target);
/* All connections speak TLS from now on. PEM files or ""; the server's certificate must be for `name` unless that is "".
 * 0, or -EINVAL: nd_load_last_error says what cannot be used. */
int nd_load_enable_tls(nd_load *l, const char *ca, const char *cert, const char *key, const char *name);
/* Connects all clients to all targets: 0, or -errno when one cannot within that time; nd_load_last_error tells more. */
int nd_load_connect(nd_load *l, uint64_t time_ns);
const char *nd_load_last_error(const nd_load *l);
/* Runs a phase. Returns 0, or -errno if it could not continue. */
int nd_load_run(nd_load *l, const nd_load_phase *phase, nd_load_result *result);
/* Returns the smallest latency that the bucket counts, in ns. */
uint64_t nd_load_bucket_start(uint32_t bucket);
/* cffi:end */

#endif
