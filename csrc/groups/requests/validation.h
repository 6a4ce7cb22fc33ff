/* validation.h: decides whether the replies to a set of optimistic reads held at one moment. Pure.
 *
 * Each reply has a version of its keys, a hash of its results, and the time by which its worker judged expiry. These
 * times differ. So each read is checked, by running it again at the latest of the times, and must find the same version
 * and hash. A single node needs no checks if all replies are quiet: their vShards have not changed since the attempt
 * began, and their results also hold for the earliest of the times. Such reads cannot have seen half a transaction,
 * because they have waited for its remaining locks.
 *
 * A request's first argument is a u8 of HOW_* flags, a u64 random seed and an i64 time. On a single node, the seed is
 * the monotonic time at which the attempt began. A read runs no earlier than the given time, and a check exactly then.
 * Its reply is a status byte, a u64 version, the i64 time and the u64 hash, which covers the leader's term; the results
 * follow, except for a check.
 *
 * A prediction's request has no time, and its reply, unless it is quiet, has the term in that place.
 */
#ifndef ND_GROUPS_TXN_VALIDATION_H
#define ND_GROUPS_TXN_VALIDATION_H
#include "base/nd.h"

#define HOW_BYTES 17
#define HOW_UNTIMED_BYTES 9
#define HOW_CHECKS 1       /* omit the results */
#define HOW_PASSES_LOCKS 2 /* the results only serve as a prediction (scripts/reconnaissance.h) */
#define HOW_FOR_SCRIPT 4   /* only statistics depend on it */

#define OPTIMISTIC_TRIES 3       /* optimistic read attempts before falling back to locks */
#define OPTIMISTIC_READ_BYTES 25 /* size of a reply without its results */
#define OPTIMISTIC_READ_PLAIN 'g'
#define OPTIMISTIC_READ_QUIET 'q'
#define QUIET_EXPIRY_MS 100 /* a quiet reply also holds for a time this much earlier than its own */

typedef struct read_mark { /* what a read has seen */
    uint64_t version, hash;
    int64_t now_ms;
} read_mark;

typedef struct validation { /* one attempt; zero before the first */
    uint64_t seed;
    int64_t earliest_ms, latest_ms; /* of the replies */
    int64_t floor_ms; /* the previous attempt's latest time, which lets workers whose clocks lag agree on a PTTL */
    bool is_quiet;
} validation;

/* Begins an attempt. `is_local`: no group is replicated, and `seed` is the monotonic time. */
void validation_begin(validation *v, bool is_local, uint64_t seed);
/* Returns a request's first argument, in `how`. Commands that choose at random differ by `draw`. */
nd_arg validation_encode(const validation *v, uint8_t flags, uint32_t draw, uint8_t how[HOW_BYTES]);
read_mark validation_record_read(validation *v, const uint8_t reply[OPTIMISTIC_READ_BYTES]);
bool validation_needs_checks(const validation *v);
bool validation_check_agrees(const read_mark *seen, const uint8_t reply[OPTIMISTIC_READ_BYTES]);
#endif
