/* remotes.c: see remotes.h. */
#include "engine/remotes.h"

#define MESSAGE_BYTES 1048576 /* a message is closed above it; one command may be larger */
#define LANE_BUSY_BYTES 65536 /* a stream with so many bytes under way for a whole tick is limited by its link */
enum { STREAM_LOG = 1, STREAM_QUERY = 2 };

remote *remote_find_or_add(nd_engine *e, uint32_t member)
{
    for (uint32_t i = 0; i < e->remotes_n; i++)
        if (e->remotes[i].member == member)
            return &e->remotes[i];
    uint32_t at = e->remotes_n;
    for (uint32_t i = 0; i < e->remotes_n && at == REMOTES_MAX; i++)
        if (!e->remotes[i].up)
            at = i;
    if (at == REMOTES_MAX)
        return NULL;
    remote *r = &e->remotes[at];
    e->remotes_n += at == e->remotes_n;
    r->member = member;
    r->lane = NULL;
    r->first = 0;
    r->end = ND_VSHARDS;
    r->origin = (origin){.gen = r->origin.gen + 1}; /* discards pending replies to the slot's previous user */
    return r;
}

/* Reserves n bytes in the open message, or in a new one if that is full. */
uint8_t *outgoing_reserve(mail *m, size_t n)
{
    if (m->b.len - m->closed > MESSAGE_BYTES) {
        list_push(&m->ends, (uint32_t)m->b.len);
        m->closed = m->b.len;
    }
    uint8_t *q = bytes_reserve(&m->b, n);
    m->b.len += n;
    return q;
}

uint8_t *remote_reserve_pubsub_message(nd_engine *e, uint32_t number, size_t n)
{
    remote *r = &e->remotes[number];
    bool full = r->messages.b.len && r->messages.b.len + n > e->cfg.forward_bytes_max;
    return r->up && !full ? outgoing_reserve(&r->messages, n) : NULL;
}

void outgoing_clear(mail *m) { m->b.len = m->at = m->closed = m->ends.n = 0; }

void remote_drop_partial_reply(remote *r)
{
    free(r->begun.p);
    r->begun = (bytes){0};
}

static bool next_message(nd_engine *e, mail *m, nd_remote_out *out)
{
    if (m->at == m->b.len)
        return false;
    uint32_t i = 0;
    while (i < m->ends.n && m->ends.v[i] <= m->at)
        i++;
    size_t end = i < m->ends.n ? m->ends.v[i] : m->b.len;
    out->p = m->b.p + m->at;
    out->n = end - m->at;
    m->at = end;
    if (end == m->b.len)
        m->b.len = m->at = m->closed = m->ends.n = 0;
    return true;
}

int nd_engine_next_outgoing_message(nd_engine *e, nd_remote_out *out)
{
    for (uint32_t i = 0; i < e->remotes_n; i++) {
        remote *r = &e->remotes[i];
        out->member = r->member;
        out->kind = ND_REMOTE_REPLIES;
        if (next_message(e, &r->replies, out))
            return remote_has_outgoing_messages(e) ? 2 : 1;
        out->kind = ND_REMOTE_COMMANDS;
        if (next_message(e, &r->commands, out))
            return remote_has_outgoing_messages(e) ? 2 : 1;
        out->kind = ND_REMOTE_MESSAGES;
        if (next_message(e, &r->messages, out))
            return remote_has_outgoing_messages(e) ? 2 : 1;
    }
    return 0;
}

bool remote_has_outgoing_messages(const nd_engine *e)
{
    for (uint32_t i = 0; i < e->remotes_n; i++)
        if (e->remotes[i].commands.b.len || e->remotes[i].replies.b.len || e->remotes[i].messages.b.len)
            return true;
    return false;
}

static nd_stream_bytes count_bytes(const nd_engine *e, const remote *r, uint32_t stream)
{
    if (!r->up || !r->lane || !e->carrier || !e->carrier->endpoint || !e->carrier->count_bytes)
        return (nd_stream_bytes){0};
    return e->carrier->count_bytes(e->carrier->endpoint, r->lane->conn, stream);
}

uint64_t remote_backlog(const nd_engine *e, remote *r)
{
    const nd_stream_bytes query = count_bytes(e, r, STREAM_QUERY);
    const uint64_t backlog = r->messages.b.len + query.written - query.acked;
    if (query.acked < r->drain.completed) /* the lane has a new session */
        r->drain = (drain_rate){0};
    drain_rate_update(&r->drain, e->now_us, backlog, query.acked, 0);
    return backlog;
}

static bool is_moving_slowly(const nd_stream_bytes *before, const nd_stream_bytes *now)
{
    const bool sends = now->acked > before->acked && now->acked + LANE_BUSY_BYTES <= before->written;
    return sends || (now->received > before->received && now->delivered < before->received);
}

void remotes_observe_lanes(nd_engine *e)
{
    for (remote *r = e->remotes; r < e->remotes + e->remotes_n; r++) {
        const nd_stream_bytes log = count_bytes(e, r, STREAM_LOG), query = count_bytes(e, r, STREAM_QUERY);
        if (is_moving_slowly(&r->log, &log) || is_moving_slowly(&r->query, &query)) /* either can delay the other */
            r->moved_ms = e->now_us / 1000;
        r->log = log;
        r->query = query;
        (void)remote_backlog(e, r); /* so that the time since the last message does not count as a delay */
    }
}

uint64_t remotes_moved_ms(const nd_engine *e, uint32_t vshard, uint64_t at_least_ms)
{
    for (const remote *r = e->remotes; r < e->remotes + e->remotes_n; r++)
        if (r->moved_ms > at_least_ms && remote_owns_vshard(r, vshard))
            at_least_ms = r->moved_ms;
    return at_least_ms;
}

void remotes_free(nd_engine *e)
{
    for (uint32_t i = 0; i < e->remotes_n; i++) {
        remote *r = &e->remotes[i];
        remote_drop_partial_reply(r);
        free(r->commands.b.p);
        free(r->commands.ends.v);
        free(r->replies.b.p);
        free(r->replies.ends.v);
        free(r->messages.b.p);
        free(r->messages.ends.v);
    }
}
