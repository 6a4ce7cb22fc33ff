/* remote_reply.c: see remote_reply.h. */
#include "groups/queues/remote_reply.h"

#include "clients/progress.h"
#include "engine/entry.h"
#include "engine/remotes.h"
#include "groups/rows/disk_damage.h"

/* The largest reply to a forwarded command that is sent unsplit. A message has room for this much on top of the items
 * already queued in it. */
#define WHOLE_BYTES_MAX (ND_ENTRY_BYTES_MAX - REPLY_PREFIX)
#define PART_BYTES 1048576 /* size of each part of a reply that is too large for one message */

static void put_reply(remote *r, const dest *to, uint32_t outcome, const uint8_t *p, size_t n)
{
    uint8_t *q = outgoing_reserve(&r->replies, REPLY_PREFIX + n);
    put32(q, to->conn);
    put32(q + 4, to->seq);
    put32(q + 8, outcome);
    put32(q + 12, (uint32_t)n);
    memcpy(q + REPLY_PREFIX, p, n);
}

/* Has the sender ask the next leader: for a write's receipt, or for a read's result. */
static void leave_reply_to_successor(const nd_engine *e, remote *r, const dest *to)
{
    char unknown[ND_CMD_ERROR_BYTES];
    snprintf(unknown, sizeof unknown, "-%s\r\n", e->texts[ND_TEXT_UNKNOWN]);
    put_reply(r, to, to->tag ? ANSWERED : NOT_LEADER, (const uint8_t *)unknown, to->tag ? strlen(unknown) : 0);
}

void forward_reply_with_outcome(nd_engine *e, const dest *to, uint32_t outcome, const uint8_t *p, size_t n)
{
    remote *r = &e->remotes[to->src & ~SRC_REMOTE];
    if (!r->up || r->origin.gen != to->gen)
        return; /* the connection broke, so the sender has already failed or retried the command */
    if (disk_damage_needs_successor(e, to->seq) && outcome == ANSWERED && (to->tag || to->is_read) &&
        !is_progress_notice(p, n)) {
        leave_reply_to_successor(e, r, to);
        return;
    }
    for (; n > WHOLE_BYTES_MAX; p += PART_BYTES, n -= PART_BYTES)
        put_reply(r, to, TO_BE_CONTINUED, p, PART_BYTES);
    put_reply(r, to, outcome, p, n);
}

void forward_reply_not_leader(nd_engine *e, const dest *to)
{
    forward_reply_with_outcome(e, to, NOT_LEADER, (const uint8_t *)"", 0);
}

void forward_reply_needs_coordinator(nd_engine *e, const dest *to, const nd_arg *found)
{
    forward_reply_with_outcome(e, to, NEEDS_COORDINATOR, found->ptr, found->len);
}

void forward_reply_leadership_lost(nd_engine *e, const dest *to)
{
    e->reply.len = 0;
    nd_reply_error(&e->reply, e->texts[ND_TEXT_DEPOSED]);
    forward_reply_with_outcome(e, to, LEADS_NO_MORE, e->reply.buf, e->reply.len);
}

void forward_reply_to_sender(nd_engine *e, const dest *to, const uint8_t *p, size_t n)
{
    forward_reply_with_outcome(e, to, ANSWERED, p, n);
}
