/* python.c: commands that Python answers. The connection's later input waits meanwhile. */
#include "turn/turn.h"
#include "clients/error_stats.h"

#include <string.h>

void conn_defer_to_python(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    conn_save_command(c, argv, argc);
    memcpy(c->py_name, row->name, sizeof c->py_name);
    c->python = PY_WAITS;
    e->m->commands_python++;
    if (c->head == c->tail)
        conn_on_drained(e, c);
}

int nd_engine_python_next(nd_engine *e, nd_python_cmd *out)
{
    while (may_run_python_command(e)) {
        const uint32_t idx = e->py_queue.v[0];
        memmove(e->py_queue.v, e->py_queue.v + 1, --e->py_queue.n * sizeof idx);
        conn *c = e->conns[idx];
        if (!c || !c->queued)
            continue;
        e->python_commands++;
        c->queued = false;
        c->python = PY_RUNS;
        out->conn = idx;
        out->gen = c->origin.gen;
        out->argc = c->py_argc;
        out->argv = c->py_argv;
        memcpy(out->name, c->py_name, sizeof out->name);
        return 1;
    }
    return 0;
}

/* Returns the connection whose command Python is running, or NULL if it has gone. */
static conn *find_conn_awaiting_python(const nd_engine *e, uint32_t idx, uint32_t gen)
{
    conn *c = idx < e->cfg.connections_max ? e->conns[idx] : NULL;
    return c && c->origin.gen == gen && c->python == PY_RUNS ? c : NULL;
}

int nd_engine_python_reply_part(nd_engine *e, uint32_t idx, uint32_t gen, const uint8_t *p, uint64_t n)
{
    conn *c = find_conn_awaiting_python(e, idx, gen);
    if (!c || c->gone)
        return 0;
    nd_reply_raw(&c->out, p, n);
    c->reply_is_partial = true;
    conn_schedule_flush(e, c);
    return 1;
}

void nd_engine_python_reply(nd_engine *e, uint32_t idx, uint32_t gen, const uint8_t *p, uint64_t n,
                            uint32_t close_after)
{
    conn *c = find_conn_awaiting_python(e, idx, gen);
    if (!c)
        return;
    free(c->py_argv);
    free(c->py_bytes);
    c->py_argv = NULL;
    c->py_bytes = NULL;
    c->python = PY_NONE;
    if (n && p[0] == '-' && !c->reply_is_partial) {
        e->m->errors++;
        error_stats_count(e, c, p + 1, n - 1);
    }
    if (c->last && (c->last->flags & ND_CMD_WRITE))
        c->wrote_us = e->now_us;
    nd_reply_raw(&c->out, p, n);
    if (c->reply_is_partial)
        conn_send_delayed_pushes(c);
    c->reply_is_partial = false;
    conn_schedule_flush(e, c);
    c->lingers |= close_after && e->leaving;
    if (close_after)
        c->closing = true;
    else
        conn_resume(e, c);
}

int nd_engine_python_redispatch(nd_engine *e, uint32_t idx, uint32_t gen)
{
    conn *c = find_conn_awaiting_python(e, idx, gen);
    if (!c)
        return 0;
    c->python = PY_NONE;
    c->asked = true;
    c->solo = SOLO_WAITS; /* the saved command is dispatched again when the connection resumes */
    conn_resume(e, c);
    return 1;
}
