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

typedef struct entry_time {
    uint64_t stamp; /* hybrid logical clock: milliseconds << 16 | counter */
    int64_t now_ms; /* the time used to decide whether a key has expired */
    uint64_t seed;
} entry_time;

/* Sets the time that a batch of writes uses for key expiry, just before the batch is logged. By default this is the
 * entry's timestamp. If a different time is in force, a command that records it (nd.time) is inserted first. */
void entry_time_set_expiry_clock(nd_engine *e, batch *b, uint64_t stamp);
/* Returns the time that a log entry created now with this timestamp would use for key expiry. */
int64_t entry_time_next(const nd_engine *e, uint64_t stamp);
int64_t entry_time_parse(const nd_arg *ms); /* parses the argument of nd.time; returns 0 if it is invalid */
/* Advances the read timestamp to the time of the batch being applied, so that reads in this event-loop iteration do not
 * run at an earlier time than the batch's writes. */
void advance_read_stamp(nd_engine *e, const batch *b);
#endif
