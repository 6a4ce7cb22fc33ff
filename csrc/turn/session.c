/* session.c: see session.h. */
#include "turn/session.h"

#include <string.h>

#include "channels/pubsub.h"
#include "channels/tracking.h"
#include "clients/access.h"
#include "clients/latency.h"
#include "groups/requests/encoding.h"
#include "turn/eval.h"
#include "turn/multi.h"
#include "waiting/blocking.h"

static size_t saved_argument_bytes(const conn *c)
{
    size_t n = 0;
    for (uint32_t i = 0; c->py_argv && i < c->py_argc; i++)
        n += c->py_argv[i].len;
    return n;
}

int nd_engine_client_info(nd_engine *e, uint32_t from, nd_client *out)
{
    while (from < e->cfg.connections_max && !e->conns[from])
        from++;
    if (from >= e->cfg.connections_max)
        return 0;
    const conn *c = e->conns[from];
    *out = (nd_client){.conn = c->idx,
                       .gen = c->origin.gen,
                       .blocked = c->waiting != NULL,
                       .closing = c->closing || c->left_us,
                       .queued = c->queueing ? (int32_t)multi_queued_command_count(c) : -1,
                       .input = c->in.len,
                       .input_room = c->in.cap - c->in.len,
                       .argument_bytes = saved_argument_bytes(c),
                       .queued_bytes = multi_bytes(c),
                       .output_room = c->out.cap,
                       .output = c->out.len - c->sent,
                       .reply_bytes = c->ready,
                       .commands = c->commands,
                       .bytes_in = c->bytes_in,
                       .bytes_out = c->bytes_out,
                       .waited_us = c->timing.total_us + c->timing.unreported_us,
                       .wait_reason = latency_is_waiting(c) ? c->timing.reason : -1,
                       .owed = c->tail - c->head,
                       .writing = c->watch_out};
    pubsub_count_subscriptions(c, out->subscriptions);
    for (uint32_t q = c->head; q != c->tail; q++)
        out->replies += c->slots[q & (c->slots_cap - 1)].state == SLOT_READY;
    out->memory = sizeof *c + c->in.cap + c->out.cap + c->ready + c->slots_cap * sizeof *c->slots +
                  out->argument_bytes + out->queued_bytes;
    if (c->last)
        memcpy(out->command, c->last->name, sizeof out->command);
    return 1;
}

int nd_engine_client_watched(nd_engine *e, uint32_t idx, size_t *at, nd_arg *key)
{
    const txn_request ask = {.watches = multi_watched_keys(e->conns[idx])};
    uint64_t version;
    uint32_t vshard;
    int existed;
    if (*at == ask.watches.len)
        return 0;
    *key = next_watch(&ask, at, &version, &vshard, &existed);
    return 1;
}

int nd_engine_client_kill(nd_engine *e, uint32_t idx, uint32_t gen)
{
    conn *c = conn_find(e, idx, gen);
    if (c)
        conn_close(e, c);
    return c != NULL;
}

int nd_engine_client_unblock(nd_engine *e, uint32_t idx, uint32_t gen, uint32_t error)
{
    conn *c = conn_find(e, idx, gen);
    if (!c || !c->waiting)
        return 0;
    blocking_unblock(e, c, error != 0);
    return 1;
}

int nd_engine_conn_reset(nd_engine *e, uint32_t idx, uint32_t gen)
{
    conn *c = conn_find(e, idx, gen);
    if (!c)
        return 0;
    access_init_conn(e, c);
    multi_end(e, c);
    pubsub_drop_subscriptions(e, c);
    tracking_disable_for_conn(e, c);
    return 1;
}

bool session_check_pause(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    clients *k = e->clients;
    bool exec = (row->flags & ND_CMD_SESSION) && strcmp(row->name, "exec") == 0;
    bool writes = exec ? multi_has_writes(c) : (row->flags & ND_CMD_CHANGES) && !c->queueing;
    script_call call;
    if (writes && (row->flags & ND_CMD_SCRIPT)) /* an unknown script is checked again when it has been fetched */
        writes = !eval_parse(e, c, row, argv, argc, &call) && eval_may_write(&call);
    if (strcmp(row->name, "client|unpause") == 0 || (k->pause == ND_PAUSE_WRITES && !writes))
        return true;
    conn_save_command(c, argv, argc);
    c->solo = SOLO_WAITS;
    c->timing.is_voluntary = true; /* an operator has asked for this wait */
    list_push(&k->paused, c->idx);
    return false;
}
