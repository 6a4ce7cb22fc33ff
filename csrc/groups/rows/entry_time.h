/* entry_time.h: the time at which a command runs, and the only source of randomness that it may use.
 *
 * A log entry's stamp (a hybrid logical timestamp) gives the order: it increases from each entry of a group to the
 * next, whatever the clock does. Expiry uses wall-clock time, which an operator can set back. Normally the stamp's
 * milliseconds are that time. While stamps are ahead of the clock by more than the allowed skew, an entry begins with
 * the internal command `nd.time ms`, which sets the time for all its commands, on every replica and in every replay.
 */
#ifndef ND_ENTRY_TIME_H
#define ND_ENTRY_TIME_H
#include "engine/engine.h"

/* cffi:begin */
/* Sets the time that new log entries use to decide whether keys have expired. With 0, each entry uses its own timestamp
 * (entry_time.h). */
void nd_engine_set_expiry_time(nd_engine *e, int64_t now_ms);
/* cffi:end */

typedef struct entry_time {
    uint64_t stamp; /* hybrid logical clock: milliseconds << 16 | counter */
    int64_t now_ms; /* the time used to decide whether a key has expired */
    uint64_t seed;
} entry_time;

/* Returns the time that a log entry created now with this timestamp would use for key expiry. */
int64_t entry_time_next(const nd_engine *e, uint64_t stamp);
int64_t entry_time_parse(const nd_arg *ms); /* parses the argument of nd.time; returns 0 if it is invalid */
#endif
