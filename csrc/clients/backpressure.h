/* backpressure.h: room for commands and replies between this worker's clients and each other worker, and in this worker's own log.
 *
 * A connection whose next command finds no room is held: it is not read until there is some.
 */
#ifndef ND_BACKPRESSURE_H
#define ND_BACKPRESSURE_H
#include "clients/conn.h"

/* Types of the messages in the rings between workers (peers/peer.c). */
enum {
    MSG_COMMANDS = 1,
    MSG_REPLIES = 2,
    MSG_TAKEN = 3,  /* acknowledges reply bytes (window.c) */
    MSG_TOPICS = 4, /* the next three are pubsub.c's */
    MSG_HEARD = 5,
    MSG_PUBLISH = 6,
    MSG_LINE = 7, /* blocking.c */
    MSG_READY = 8,
    MSG_TRACKING = 9,
    MSG_WAKE = 10 /* empty: it only makes the receiver take a turn */
};

struct backpressure {     /* one for each worker */
    uint64_t outstanding; /* bytes of commands that the worker has not answered yet */
    bytes taken;          /* acknowledgements for the worker (window.c), not yet in the ring */
    list reopened;        /* the worker's connections whose parked commands may resume (window.c) */
    list spent;           /* the worker's connections that have spent their time in this turn (window.c) */
    origin *origins;      /* the worker's connections, by number */
    uint32_t origins_cap;
    size_t behind; /* bytes of replies that are not yet in the ring */
};

bool peer_has_room(nd_engine *e, uint32_t worker, size_t bytes); /* whether a command of this size fits */
void peer_pause_client(nd_engine *e, uint32_t worker, conn *c);  /* until that worker, or this worker's log, has room */
void peer_account_reply(nd_engine *e, slot *s);                  /* the slot's command is no longer outstanding */
void peer_resume_clients(nd_engine *e, uint32_t worker);         /* resumes the held connections */
void log_resume_writers(nd_engine *e); /* before each flush: clients that wait for log space resume when half is free */
/* These enclose the queues' progress reports. If the backlog or the store is full and stuck, the second sets e->waits.backlog.late. */
void backlog_begin_tick(nd_engine *e);
void backlog_end_tick(nd_engine *e);
void backpressure_free(nd_engine *e);

/* Counts the slot's command as outstanding at the worker, until peer_account_reply. */
static inline void peer_account_command(nd_engine *e, slot *s, uint32_t worker, size_t size)
{
    s->peer = (uint16_t)(worker + 1);
    s->forwarded = (uint32_t)size;
    e->backpressure[worker].outstanding += size;
}

/* Whether a write must wait, because too many bytes wait for the log or for a checkpoint (peer.c). */
static inline bool write_must_wait(const nd_engine *e, const nd_cmdrow *row)
{
    if (e->gathered_bytes > e->waits.backlog.gather_max)
        return true;
    /* A script may only read or delete, so it waits for a checkpoint but is never refused for lack of one. */
    return e->waits.backlog.store_full &&
           (row->flags & ND_CMD_DENYOOM || (row->flags & ND_CMD_TXN && !e->waits.backlog.late && e->refuse < 0));
}

/* Whether a command that was admitted elsewhere must be refused a place of `size` bytes in a queue. */
static inline bool backlog_refuses(const nd_engine *e, size_t size)
{
    return e->waits.backlog.late && e->gathered_bytes + size > 2 * e->cfg.gather_bytes_max;
}
#endif
