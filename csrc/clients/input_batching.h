/* input_batching.h: decides when the plain commands of a connection that many callers share start together. Pure.
 *
 * Such a connection's commands arrive in many small reads, so one often finds a write in flight for its slot, and needs a
 * second round (turn/pipeline.h). Replies leave in order, so all callers then wait for two rounds.
 *
 * After several such rounds, the connection's commands therefore start in batches. A batch starts when the previous one is
 * answered and its callers are back. It has one request for each slot, and takes one round. The wait for the callers pays
 * if it is shorter than the round that it saves. Batching is suspended if they are often late, or if a batch is slow.
 */
#ifndef ND_INPUT_BATCHING_H
#define ND_INPUT_BATCHING_H
#include "base/nd.h"

#define BATCHING_CONFLICTS_MIN 4    /* batching begins after so many rounds with a conflict */
#define BATCHING_COMMANDS_MAX 1024  /* with more in flight, a second round costs less than a pause */
#define BATCHING_WAIT_US_MAX 2000   /* the longest wait for the callers */
#define BATCHING_ROUND_US_MAX 50000 /* the longest wait for a batch's replies */
#define BATCHING_LATE_WAITS_MAX 8   /* so many more late waits than timely ones suspend batching */
#define BATCHING_ON_TICKS 30        /* then new conflicts must show that it is still needed */
#define BATCHING_OFF_TICKS 10       /* for how long conflicts are counted, or batching is suspended */

enum batching_state { BATCHING_OFF, BATCHING_ON, BATCHING_SUSPENDED };

typedef struct input_batching { /* zeros are the initial state */
    uint64_t started_us;        /* of the latest batch */
    uint64_t until_us;          /* when the next batch starts at the latest, while it is held */
    uint32_t end;               /* the reply slot after the latest batch, or after the latest round with a conflict */
    uint32_t callers;           /* most unanswered commands since that batch started */
    uint8_t state, ticks, conflicts, late_waits;
} input_batching;

typedef struct batching_progress { /* of the connection */
    uint64_t now_us, wrote_us;
    uint32_t head, tail;
} batching_progress;

static inline bool batching_is_on(const input_batching *b) { return b->state == BATCHING_ON; }
/* Call when a command finds a write in flight for its slot. */
void batching_count_conflict(input_batching *b, uint32_t head, uint32_t tail);
/* Whether the commands from `end` on must wait, which they then do until `until_us` at most. Batching must be on. */
bool batching_holds(input_batching *b, const batching_progress *progress);
void batching_start_batch(input_batching *b, const batching_progress *progress); /* of all commands so far */
void batching_tick(input_batching *b);                                           /* call about every 100 ms */
#endif
