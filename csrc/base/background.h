/* background.h: lets the background work of all processes of a node take turns on the disk, so that an append waits behind
 * one short turn at most.
 *
 * Turns apply only while the logs' small appends are slow, and not to urgent work. A turn's size follows from the time that
 * the last ones took, which accounts for requests and bytes alike. A turn is a lease: a process that stops or dies in one
 * delays the others only until it expires. In a process that has not attached, nothing waits.
 *
 * A commit of scattered pages fills the disk's queue however small it is. So a checkpoint's commits are paced: they keep one
 * write in flight, and take turns only with each other. The more a job owes, the more of its time goes to bursts, which are
 * commits at full speed in ordinary turns. While it owes little, a commit that cannot be divided is paced up to
 * LARGE_PAGES_MAX pages.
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
    _Atomic uint32_t debt_percent;         /* how much of the backlog's limit is used; any thread may set it */
    int64_t excess_burst_us;               /* how far bursts are ahead of their share; paced commits work it off */
    uint64_t burst_page_ns, paced_page_ns; /* what a page has cost lately in each kind of commit; 0 = unknown */
    uint64_t pages_max[2];                 /* of a burst, and of a paced commit */
} nd_background_job;

void nd_background_on_append(uint64_t us); /* reports the duration of a small append */
uint32_t nd_background_begin_job_turn(const nd_background_job *job);
/* Whether a turn with this much work may take more. */
bool nd_background_turn_has_room(const nd_background_job *job, uint64_t rows, uint64_t bytes);
/* Sizes the job's next turns, after one that had no more room took this long. */
void nd_background_resize_turns(nd_background_job *job, uint64_t us);

/* Whether a commit may grow beyond so many pages. Even a paced one writes up to 64 adjacent pages at once. */
bool nd_background_commit_has_room(const nd_background_job *job, bool paced, uint64_t pages);
/* Makes the next commits small again. Call it after a pause, in which the disk may have become slower. */
void nd_background_restart_commits(nd_background_job *job);

#define ND_BACKGROUND_PACED_PAGES 256 /* the size of a paced commit, unless it cannot be divided */

/* Decides for the job's next commit, which cannot be smaller than so many pages. */
bool nd_background_wants_pacing(const nd_background_job *job, uint64_t pages);
/* Waits for the turn of a paced commit. Returns 0 if the commit must be a burst after all: it would take too long, and much
 * longer than a burst, or the job has become urgent. */
uint32_t nd_background_begin_paced_turn(nd_background_job *job, uint64_t pages);
void nd_background_end_paced_turn(uint32_t turn);
void nd_background_record_commit(nd_background_job *job, bool paced, uint64_t pages, uint64_t us);
#endif
