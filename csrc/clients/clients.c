/* clients.c: see clients.h. */
#include "clients/clients.h"

#include <string.h>

#include "clients/costs.h"

void clients_init(nd_engine *e) { e->clients->slow_us = -1; }

void clients_free(nd_engine *e)
{
    clients *k = e->clients;
    for (uint32_t i = k->requests_at; i < k->requests_n; i++)
        free(k->requests[i].p);
    free(k->requests);
    free(k->deferred);
    free(k->slow);
    free(k->paused.v);
}

/* ---- pauses ---- */

static void resume_paused(nd_engine *e)
{
    clients *k = e->clients;
    k->pause = ND_PAUSE_NONE;
    for (uint32_t i = 0; i < k->paused.n; i++) {
        conn *c = e->conns[k->paused.v[i]];
        if (c && c->solo == SOLO_WAITS)
            conn_resume(e, c);
    }
    k->paused.n = 0;
}

void nd_engine_pause(nd_engine *e, uint32_t what, uint64_t until_us)
{
    clients *k = e->clients;
    if (what == ND_PAUSE_NONE) {
        resume_paused(e);
        return;
    }
    clients_expire_pause(e); /* a pause that ended since the last tick must not lend its mode to this one */
    if (k->pause == ND_PAUSE_NONE)
        k->pause_until_us = 0;
    k->pause = what > k->pause ? what : k->pause; /* overlapping pauses take the later end and the stricter mode */
    k->pause_until_us = until_us > k->pause_until_us ? until_us : k->pause_until_us;
}

void clients_expire_pause(nd_engine *e)
{
    if (e->clients->pause && e->now_us >= e->clients->pause_until_us)
        resume_paused(e);
}

/* ---- clients that want no replies ---- */

void clients_drop_replies(conn *c)
{
    if (c->quiet && c->out.len > c->unsuppressed)
        c->out.len = c->unsuppressed;
}

void nd_engine_set_reply_mode(nd_engine *e, uint32_t idx, uint32_t gen, uint32_t quiet)
{
    conn *c = conn_find(e, idx, gen);
    if (!c)
        return;
    clients_drop_replies(c);
    c->quiet = (uint8_t)quiet;
    c->unsuppressed = c->out.len;
}

bool clients_advance_reply_skip(conn *c, const nd_arg *argv, uint32_t argc)
{
    if (c->quiet == ND_QUIET_NEXT) {
        c->quiet = QUIET_THIS;
        return true;
    }
    if (!conn_is_idle_else_defer_command(c, argv, argc))
        return false;
    clients_drop_replies(c);
    c->quiet = 0;
    return true;
}

/* ---- live settings ---- */

void nd_engine_set_idle_timeout(nd_engine *e, uint64_t idle_us) { e->clients->idle_us = idle_us; }

void nd_engine_set_query_limit(nd_engine *e, uint64_t bytes_) { e->cfg.query_bytes_max = bytes_; }

/* ---- slow commands ---- */

void nd_engine_set_slowlog_threshold(nd_engine *e, int64_t slow_us)
{
    e->clients->slow_us = slow_us;
    e->clients->time_all = slow_us >= 0 && slow_us < SLOW_ALL_US;
    costs_time_next_runs(e);
}

void slowlog_record(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, uint64_t took_us)
{
    clients *k = e->clients;
    if (!slowlog_wants(e, took_us) || (row->flags & ND_CMD_INTERNAL) || nd_reply_is_unheard(&e->reply))
        return;
    if (!k->slow)
        k->slow = malloc(SLOW_MAX * sizeof *k->slow);
    ND_ASSERT(k->slow);
    if (k->slow_n == SLOW_MAX) { /* drop the oldest record */
        k->slow_head = (k->slow_head + 1) % SLOW_MAX;
        k->slow_n--;
    }
    nd_slow *s = &k->slow[(k->slow_head + k->slow_n++) % SLOW_MAX];
    k->slow_total++;
    s->conn = s->gen = s->worker = 0;
    if (k->served && !(k->served->src & SRC_REMOTE) && !(k->served->conn & CONN_CALL)) {
        s->conn = k->served->conn;
        s->gen = k->served->gen;
        s->worker = k->served->src == SRC_LOCAL ? e->cfg.self : k->served->src - 1u;
    }
    s->fast = !(row->flags & ND_CMD_TIMED);
    s->argc = argc;
    s->took_us = took_us;
    s->shown = argc < ND_SLOW_ARGS_MAX ? argc : ND_SLOW_ARGS_MAX;
    for (uint32_t i = 0; i < s->shown; i++) {
        nd_arg arg = nd_db_strip_prefix(&argv[i]);
        s->len[i] = arg.len;
        memcpy(s->args[i], arg.ptr, arg.len < ND_SLOW_ARG_BYTES ? arg.len : ND_SLOW_ARG_BYTES);
    }
}

int nd_engine_slowlog_next(nd_engine *e, nd_slow *out)
{
    clients *k = e->clients;
    if (k->slow_n == 0)
        return 0;
    *out = k->slow[k->slow_head];
    k->slow_head = (k->slow_head + 1) % SLOW_MAX;
    k->slow_n--;
    return 1;
}

/* ---- requests for Python ---- */

void clients_queue_request(nd_engine *e, const nd_arg *argv, uint32_t argc, const dest *to)
{
    clients *k = e->clients;
    ND_ASSERT(argc == 2);
    if (k->requests_n == k->requests_cap) {
        k->requests_cap = k->requests_cap ? k->requests_cap * 2 : 16;
        k->requests = realloc(k->requests, k->requests_cap * sizeof *k->requests);
        ND_ASSERT(k->requests);
    }
    python_request *q = &k->requests[k->requests_n++];
    *q = (python_request){.to = *to, .p = malloc(argv[1].len + 1), .n = argv[1].len};
    ND_ASSERT(q->p);
    memcpy(q->p, argv[1].ptr, argv[1].len);
}

int nd_engine_peek_request(nd_engine *e, const uint8_t **p, uint64_t *n)
{
    const clients *k = e->clients;
    if (k->requests_at == k->requests_n)
        return 0;
    *p = k->requests[k->requests_at].p;
    *n = k->requests[k->requests_at].n;
    return 1;
}

/* Removes the oldest request, and returns its sender. */
static dest pop_request(clients *k)
{
    ND_ASSERT(k->requests_at < k->requests_n);
    python_request q = k->requests[k->requests_at++];
    if (k->requests_at == k->requests_n)
        k->requests_at = k->requests_n = 0;
    free(q.p);
    return q.to;
}

void nd_engine_answer_request(nd_engine *e, const uint8_t *p, uint64_t n)
{
    const dest to = pop_request(e->clients);
    deliver_reply(e, &to, p, n);
}

uint32_t nd_engine_defer_request(nd_engine *e)
{
    clients *k = e->clients;
    uint32_t i = 0;
    while (i < k->deferred_n && k->deferred[i].src != DEFERRED_NOBODY)
        i++;
    if (i == k->deferred_n) {
        k->deferred = realloc(k->deferred, ++k->deferred_n * sizeof *k->deferred);
        ND_ASSERT(k->deferred);
    }
    k->deferred[i] = pop_request(k);
    return i;
}

void nd_engine_answer_deferred(nd_engine *e, uint32_t number, const uint8_t *p, uint64_t n)
{
    clients *k = e->clients;
    ND_ASSERT(number < k->deferred_n && k->deferred[number].src != DEFERRED_NOBODY);
    const dest to = k->deferred[number];
    k->deferred[number].src = DEFERRED_NOBODY;
    deliver_reply(e, &to, p, n);
}
