/* background.h: lets the background work of all processes of a node take turns on the disk, so that an append waits behind
 * one short turn at most.
 *
 * Turns apply only while the logs' small appends are slow, and not to urgent work. A turn's size follows from the time that
 * the last ones took, which accounts for requests and bytes alike. A turn is a lease: a process that stops or dies in one
 * delays the others only until it expires. In a process that has not attached, nothing waits.
 */
#ifndef ND_BACKGROUND_H
#define ND_BACKGROUND_H
#include "base/nd.h"

/* cffi:begin */
#define ND_BACKGROUND_SHARED_BYTES 4096
#define ND_BACKGROUND_TURN_BYTES 1048576 /* the smallest turn */

/* Maps the node's shared state, zeros at first, for the rest of the process's life. Returns 0 or -errno. */
int nd_background_attach(int fd);
/* Waits for a turn, and returns the value for nd_background_end_turn. Never call it on a worker's loop thread. */
uint32_t nd_background_begin_turn(void);
void nd_background_end_turn(uint32_t turn);
/* cffi:end */

#define ND_BACKGROUND_TURN_ROWS 256 /* a row may need a request of its own, but a commit needs a dozen anyway */

/* One thread's series of turns. Zeros are the initial state. */
typedef struct nd_background_job {
    _Atomic bool urgent; /* any thread may set it, which also ends a wait */
    uint32_t growth;     /* a turn is 1 + growth times the smallest */
    uint64_t fastest_us;
} nd_background_job;

void nd_background_on_append(uint64_t us); /* reports the duration of a small append */
uint32_t nd_background_begin_job_turn(const nd_background_job *job);
/* Whether a turn with this much work may take more. */
bool nd_background_turn_has_room(const nd_background_job *job, uint64_t rows, uint64_t bytes);
/* Sizes the job's next turns, after one that had no more room took this long. */
void nd_background_resize_turns(nd_background_job *job, uint64_t us);
#endif
