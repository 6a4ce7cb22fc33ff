/* remote_reply.c: see remote_reply.h. */
#ifndef _GNU_SOURCE
#define _GNU_SOURCE
#endif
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

/* A replica with a damaged disk is about to lose its group, and an intact one can give the true reply. So the sender
 * gets no error about this disk: it asks for a write's receipt, and sends anything else again. */
static bool leaves_reply_to_successor(nd_engine *e, remote *r, const dest *to, const uint8_t *p, size_t n)
{
    static const char damaged[] = "is damaged on this node's disk", refused[] = "-CLUSTERDOWN ";
    if (e->level < ND_LEVEL_RECEIPTS || !disk_damage_in_group(e, vshard_group(e, to->seq)) ||
        !memmem(p, n, damaged, sizeof damaged - 1))
        return false;
    char unknown[ND_CMD_ERROR_BYTES];
    snprintf(unknown, sizeof unknown, "-%s\r\n", e->texts[ND_TEXT_UNKNOWN]);
    if (to->tag)
        put_reply(r, to, ANSWERED, (const uint8_t *)unknown, strlen(unknown));
    else if (!memcmp(p, refused, sizeof refused - 1))
        put_reply(r, to, NOT_LEADER, p, 0);
    else
        return false;
    return true;
}

void forward_reply_with_outcome(nd_engine *e, const dest *to, uint32_t outcome, const uint8_t *p, size_t n)
{
    static const char too_large[] =
        "-ERR this reply exceeds 17 MiB: ask for fewer elements at a time, or connect to the key's leader\r\n";
    remote *r = &e->remotes[to->src & ~SRC_REMOTE];
    if (!r->up || r->origin.gen != to->gen)
        return; /* the connection broke, so the sender has already failed or retried the command */
    if (outcome == ANSWERED && disk_has_damage(e) && leaves_reply_to_successor(e, r, to, p, n))
        return;
    for (; n > WHOLE_BYTES_MAX && e->level >= ND_LEVEL_REPLY_PARTS; p += PART_BYTES, n -= PART_BYTES)
        put_reply(r, to, TO_BE_CONTINUED, p, PART_BYTES);
    if (n > WHOLE_BYTES_MAX)
        put_reply(r, to, outcome, (const uint8_t *)too_large, sizeof too_large - 1);
    else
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
    if (e->level >= ND_LEVEL_PROGRESS || !is_progress_notice(p, n))
        forward_reply_with_outcome(e, to, ANSWERED, p, n);
}
