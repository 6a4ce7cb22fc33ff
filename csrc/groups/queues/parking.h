/* parking.h: parks (suspends) commands whose rows are only on disk, until other threads have fetched them
 * (store/fetch.h).
 *
 * A command is parked where it enters the worker, before any processing. To the rest of the worker it simply arrives
 * later, so leases, locks, splits and changes of leader need no special care. After each fetch it is probed (checked
 * for rows that are not in memory, probe.h) again, a bounded number of times. Then it runs as usual, and reads whatever
 * is still on disk.
 *
 * A client's command stays in its connection's input, or in its queue at another worker (clients/window.h), and the
 * client's later commands stay behind it. Their rows are fetched together with the parked command's.
 *
 * Internal calls and commands from other nodes have no such queue, and are copied into one shared queue. There a
 * command waits for earlier ones of its vShard, and a write also for earlier writes of its group.
 *
 * A follower starts the fetches for a log entry when it appends the entry, ahead of the commit. apply_pace.h decides
 * whether the entry then waits for them.
 */
#ifndef ND_PARKING_H
#define ND_PARKING_H
#include "groups/queues/apply_pace.h"
#include "groups/requests/groupset.h"
#include "groups/requests/request.h"
#include "groups/rows/probe.h"
#include "store/fetch.h"

#define PARKING_EVENT 0xFFFFFFFDu /* epoll tag of the descriptor that signals finished disk fetches */
#define PARKING_NOTE_BYTES 20

typedef struct parked parked;

typedef struct parked_set { /* the vShards and groups on which queued commands block later ones */
    uint64_t vshards[ND_VSHARDS / 64];
    group_set written;
} parked_set;

typedef struct parking { /* one per worker */
    prober prober;
    parked *first, *last;   /* waiting internal calls and commands from other nodes, oldest first */
    parked_set held;        /* the vShards and groups on which new commands must wait behind this queue */
    uint32_t own;           /* number of queued background writes, such as expiry (parking_submit_background) */
    uint32_t frees;         /* number of queued background writes that free the pages of deleted collections */
    parked *others;         /* the clients and log entries that wait for rows from disk */
    uint64_t moved_ms;      /* when the fetches last made progress */
    uint64_t fetches_begun; /* at the last tick */
    apply_pace pace;
} parking;

/* Callback that runs a command after its wait for rows from disk. `note` is the data that the caller queued with it. */
typedef void parking_resume(nd_engine *e, const vshard_request *req, const uint8_t *note);

int parking_init(nd_engine *e);
void parking_free(nd_engine *e);
/* Sets e->probes to whether any rows are only on disk, and reports progress. Call it before the first command, and then regularly. */
void parking_tick(nd_engine *e);
/* Resumes the commands whose rows have been fetched from disk. */
void parking_resume_fetched(nd_engine *e);

/* Whether a command certainly needs no disk read, because its only key is entirely in memory or does not exist. May
 * leave a lookup hint for the key in the store, which the caller must clear with nd_store_hint_next_key. */
static inline bool parking_key_is_in_memory(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv)
{
    if (!row->key_first || !nd_cmdrow_has_one_key(row) || (row->flags & ND_CMD_TXN))
        return false;
    if (!nd_store_vshard_has_cold_data(e->store, vshard))
        return true;
    const nd_placed key = {argv[row->key_first], nd_store_prefetch(e->store, vshard, &argv[row->key_first])};
    nd_store_hint_next_key(e->store, &key);
    return nd_store_locate_row(e->store, vshard, &key.key, key.place) == ND_ROW_WHOLE;
}

/* Begins a probe: a check of which rows a client's next command needs from disk. Returns false if the command should
 * run unchecked. Otherwise the caller runs the probe (probe.h), and then calls parking_end_disk_probe. */
bool parking_begin_disk_probe(nd_engine *e, origin *from, const dest *to, probe *p);
/* Whether to prefetch rows for the client's later pipelined commands too, because the current command is about to wait
 * for the disk. */
bool parking_should_prefetch(const probe *p);

typedef struct look_ahead_budget { /* begins as zero */
    uint32_t commands;
    uint64_t began_ns;
} look_ahead_budget;

bool parking_spend_lookahead_budget(look_ahead_budget *budget); /* whether one more pipelined command may be probed */
/* Adds the rows that a later pipelined command needs to the current command's fetch. */
void parking_probe_pipelined_command(const probe *p, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
/* Ends the check of which rows a client's command needs from disk. Returns true if the client must wait for a fetch;
 * its origin's fetch.waits is then set until the client is resumed. */
bool parking_end_disk_probe(const probe *p, const dest *to);

/* Queues an internal call or a command from another node, and returns true, if it needs rows from disk or must follow a
 * queued command. The command is later passed to `resume`, or to submit() if `resume` is NULL. `note` is NULL or has
 * PARKING_NOTE_BYTES. */
bool parking_queue_if_needed(nd_engine *e, const vshard_request *req, parking_resume *resume, const uint8_t *note);
static inline bool parking_delays_command(nd_engine *e, const vshard_request *req, parking_resume *resume,
                                          const uint8_t *note)
{
    return __builtin_expect(e->probes || e->parking->first, 0) && parking_queue_if_needed(e, req, resume, note);
}

/* Submits a background write, such as the delete of an expired key. If its rows must first be fetched from disk, the
 * write is dropped unless this worker may still propose it then (may_propose_deletes). It neither waits for other queued
 * commands nor delays them. */
void parking_submit_background(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc);

/* Begin and end a probe for a step of the worker's own work, such as eviction. If the second returns true, the caller
 * repeats the step once progress->waits is cleared. `progress` begins as zeros, and must live as long as the engine. */
bool parking_begin_task_probe(nd_engine *e, fetch_progress *progress, probe *p);
bool parking_end_task_probe(const probe *p);

/* Starts to prefetch from disk the rows needed by an entry that this follower has appended to the group's log. */
void parking_prefetch_for_log_entry(nd_engine *e, uint32_t group, uint64_t index);
#endif
