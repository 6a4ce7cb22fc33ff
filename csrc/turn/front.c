/* front.c: see front.h. */
#include "turn/front.h"

#include <string.h>
#include <strings.h>

#include "base/slot.h"
#include "channels/publishers.h"
#include "channels/pubsub.h"
#include "clients/access.h"
#include "clients/budget.h"
#include "clients/databases.h"
#include "clients/error_stats.h"
#include "clients/moved.h"
#include "clients/owned_keys.h"
#include "commands/cmd_util.h"
#include "engine/entry.h"
#include "engine/group.h"
#include "groups/engines/vector_sets.h"
#include "groups/queues/parking.h"
#include "groups/queues/lock_table.h"
#include "groups/rows/run.h"
#include "groups/upcalls.h"
#include "peers/peer.h"
#include "store/once.h"
#include "turn/cold_rows.h"
#include "turn/eval.h"
#include "turn/multi.h"
#include "turn/pipeline.h"
#include "turn/session.h"
#include "turn/turn.h"
#include "waiting/blocking.h"

/* ---- errors, worded as in Redis ---- */

static void reply_unknown_command(nd_engine *e, conn *c, const nd_arg *argv, uint32_t argc)
{
    char text[ND_CMD_ERROR_BYTES];
    nd_cmdtab_unknown_command_error(e->tab, argv, argc, text);
    conn_reply_text(e, c, text);
}

static void reply_wrong_arity(nd_engine *e, conn *c, const nd_cmdrow *row)
{
    char text[ND_CMD_ERROR_BYTES];
    nd_cmdrow_wrong_arity(row, text);
    conn_reply_text(e, c, text);
}

void front_protocol_error(nd_engine *e, conn *c)
{
    char text[96];
    e->m->protocol_errors++;
    snprintf(text, sizeof text, "ERR %s", c->scan.error);
    conn_reply_text(e, c, text);
    conn_log_event(e, c, ND_EVENT_PROTOCOL, 0, c->scan.error);
    c->closing = c->lingers = true; /* the rest of the input is discarded */
    conn_schedule_flush(e, c);
}

/* ---- one command ---- */

static void run_command_inline(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    const entry_time when = time_for_read(e);
    if (c->head == c->tail) {
        const size_t before = c->out.len;
        run(e, row, 0, argv, argc, &when, &c->out);
        if (c->out.len > before && c->out.buf[before] == '-')
            error_stats_count(e, c, c->out.buf + before + 1, c->out.len - before - 1);
        conn_schedule_flush(e, c);
        return;
    }
    uint32_t seq = c->tail;
    conn_reserve_reply_slot(e, c, false, 0);
    e->reply.len = 0;
    e->reply.resp = c->resp;
    run(e, row, 0, argv, argc, &when, &e->reply);
    conn_complete_slot(e, c, seq, e->reply.buf, e->reply.len);
}

enum read_result { TAKEN, LATER, OTHERWISE };

/* Charges a large reply to the clients' memory budget. Its size is known only once it is built, so it is discarded
 * if it does not fit. */
static __attribute__((noinline)) enum read_result read_large(nd_engine *e, conn *c, size_t before)
{
    int answer = budget_request_memory(e, c, c->out.len - before, c->scan.want > 0);
    if (answer == BUDGET_YES) {
        budget_update_conn_memory(e, c);
        return TAKEN;
    }
    c->out.len = before;
    if (before == 0) {
        nd_reply_free(&c->out);
        budget_update_conn_memory(e, c);
    }
    if (answer == BUDGET_WAIT)
        return LATER;
    conn_reply_text(e, c, e->texts[ND_TEXT_OVERLOAD]);
    return TAKEN;
}

/* Runs a read directly into the output buffer, if no earlier command is unanswered. Returns LATER if the command
 * stays in the input, and OTHERWISE if it needs a reply slot. */
static enum read_result try_inline_read(nd_engine *e, conn *c, const nd_cmdrow *row, uint32_t vshard,
                                        const nd_arg *argv, uint32_t argc)
{
    if (!(row->flags & ND_CMD_READ) || c->head != c->tail || c->waiting || halted_vshard_error(e, vshard))
        return OTHERWISE;
    if (__builtin_expect(e->locked_n != 0, 0) && locks_blocking_vshard(e, row, vshard) != ND_VSHARD_NONE)
        return OTHERWISE;
    const group *shared = replicated_group_of(e, vshard);
    if (shared && !shared->leads)
        return OTHERWISE;
    if (__builtin_expect(row == e->vsim_row, 0) && vector_sets_can_answer(e, vshard, argv, argc, read_ms(e)))
        return OTHERWISE;
    size_t before = c->out.len;
    if (!run_read_under_lease(e, shared, row, vshard, argv, argc, &c->out))
        return OTHERWISE;
    if (__builtin_expect(e->lacks != 0, 0)) { /* the read needs data that must be fetched first */
        c->out.len = before;
        return OTHERWISE;
    }
    if (__builtin_expect(c->out.len - before >= BUDGET_LARGE, 0)) {
        enum read_result result = read_large(e, c, before);
        if (result == LATER)
            return LATER;
    }
    if (c->out.len > before && c->out.buf[before] == '-') { /* there is no reply if the store fails */
        e->m->errors++;
        error_stats_count(e, c, c->out.buf + before + 1, c->out.len - before - 1);
    }
    e->m->commands_read++;
    count_group_command(e, vshard);
    conn_schedule_flush(e, c);
    return TAKEN;
}

/* As try_inline_read, while some rows are only on disk. A read or write that needs such a row is parked. */
static __attribute__((noinline)) enum read_result read_or_park(nd_engine *e, conn *c, const nd_cmdrow *row,
                                                               uint32_t vshard, const nd_arg *argv, uint32_t argc)
{
    enum read_result result;
    if (parking_key_is_in_memory(e, row, vshard, argv)) {
        c->origin.fetch.rounds = c->origin.fetch.spent_ns = 0;
        result = try_inline_read(e, c, row, vshard, argv, argc);
    } else if (cold_rows_park_command(e, c, row, argv, argc)) {
        result = cold_rows_save_command(c, argv, argc) ? TAKEN : LATER;
    } else {
        result = try_inline_read(e, c, row, vshard, argv, argc);
    }
    nd_store_hint_next_key(e->store, &(nd_placed){0});
    return result;
}

dest front_reply_destination(const nd_engine *e, const conn *c)
{
    return (dest){.conn = c->idx,
                  .gen = c->origin.gen,
                  .seq = c->tail,
                  .src = SRC_LOCAL,
                  .resp = c->resp,
                  .tls = c->ssl,
                  .patient = conn_forwards_commands(e, c),
                  .stale = conn_allowed_staleness(e, c)};
}

/* Forwards a command to another worker. An inline command is always taken: it was unescaped in place, so it cannot be
 * parsed again. */
bool front_forward(nd_engine *e, conn *c, uint32_t worker, uint32_t key_slot, const command *cmd)
{
    size_t size = peer_command_bytes(cmd->argv, cmd->argc);
    if (c->scan.want > 0 && !front_may_forward(e, worker, cmd->row, size)) {
        peer_pause_client(e, worker, c);
        return false;
    }
    front_charge_estimated_time(e, c, cmd->row);
    const dest to = pipeline_begin_request(e, c, key_slot, (cmd->row->flags & ND_CMD_WRITE) != 0);
    peer_account_command(e, conn_slot_at(c, to.seq), worker, size);
    peer_forward(e, worker, &(vshard_request){cmd->row, cmd->vshard, cmd->argc, cmd->argv, &to});
    return true;
}

/* Holds the connection until the log has room for its write. Refuses the write if the log is stuck. */
bool front_wait_for_log_space(nd_engine *e, conn *c)
{
    if (e->waits.backlog.late) {
        e->m->overload_refusals++;
        conn_refuse_write(e, c, e->texts[ND_TEXT_OVERLOAD]);
        return true;
    }
    peer_pause_client(e, e->cfg.self, c);
    return false;
}

/* Hands a read with LATEST, or a SORT whose patterns reach other vShards, to Python
 * (workers/frontend/handlers/sort.py). Returns false for other commands, and inside ONCE. */
static bool defer_cross_vshard_read_to_python(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv,
                                              uint32_t argc, uint32_t vshard)
{
    if ((row->flags & ND_CMD_ONCE) || !conn_forwards_commands(e, c))
        return false;
    if (row->flags & ND_CMD_LATEST ? c->tracker || !series_has_latest_option(argv, argc)
                                   : !sort_may_read_other_vshards(argv, argc, vshard))
        return false;
    conn_defer_to_python(e, c, row, argv, argc);
    return true;
}

/* Starts a command that has not been queued. */
static inline bool start_command(nd_engine *e, conn *c, uint32_t worker, uint32_t key_slot, const command *cmd)
{
    const nd_cmdrow *row = cmd->row;
    if (worker != e->cfg.self)
        return front_forward(e, c, worker, key_slot, cmd);
    enum read_result result = __builtin_expect(e->probes, 0)
                                  ? read_or_park(e, c, row, cmd->vshard, cmd->argv, cmd->argc)
                                  : try_inline_read(e, c, row, cmd->vshard, cmd->argv, cmd->argc);
    if (result != OTHERWISE)
        return result == TAKEN;
    bool log_is_full = c->writes && __builtin_expect(write_must_wait(e, row), 0);
    if (log_is_full && (e->waits.backlog.late || c->scan.want > 0))
        return front_wait_for_log_space(e, c);
    front_charge_estimated_time(e, c, row);
    const dest to = pipeline_begin_request(e, c, key_slot, c->writes);
    submit(e, &(vshard_request){row, cmd->vshard, cmd->argc, cmd->argv, &to}, &c->origin);
    if (log_is_full) /* an inline command is always taken: the one after it waits */
        peer_pause_client(e, e->cfg.self, c);
    return true;
}

/* Queues or starts a command that uses several slots of one vShard. */
static bool start_wide_command(nd_engine *e, conn *c, uint32_t worker, const command *cmd, const nd_cmdrow *inner)
{
    if (pipeline_should_queue(c)) {
        pipeline_add_wide(e, c, cmd, inner);
        return true;
    }
    return !conn_is_idle_else_defer_command(c, cmd->argv, cmd->argc) || start_command(e, c, worker, ALL_SLOTS, cmd);
}

/* Routes a command by its keys. `inner`, which begins at argv[at], is the command that ONCE wraps, or else `row`. */
static inline bool route_by_keys(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                                 const nd_cmdrow *inner, uint32_t at)
{
    uint32_t k = nd_cmdrow_nth_key_index(inner, argv + at, argc - at, 0), slot_number = 0, vshard = ND_VSHARD_NONE;
    bool is_wide = false;
    c->writes = (row->flags & ND_CMD_WRITE) != 0;
    for (uint32_t n = 0; k;
         k = nd_cmdrow_has_one_key(inner) ? 0 : nd_cmdrow_nth_key_index(inner, argv + at, argc - at, ++n)) {
        const nd_arg *key = &argv[at + k];
        if (key->len > ND_KEY_BYTES_MAX) {
            conn_reply_text(e, c, e->texts[ND_TEXT_KEY_TOO_LONG]);
            return true;
        }
        if (names_reserved_key(c, key)) {
            conn_reply_text(e, c, ND_ONCE_OWNS_TEXT);
            return true;
        }
        uint32_t s = nd_slot_of(key->ptr, key->len);
        if (vshard == ND_VSHARD_NONE) {
            slot_number = s;
            vshard = nd_vshard_of_slot(s);
        } else if (vshard != nd_vshard_of_slot(s)) {
            if ((inner->flags & ND_CMD_PATTERNS) && defer_cross_vshard_read_to_python(e, c, row, argv, argc, vshard))
                return true;
            if ((row->flags & ND_CMD_SPLIT) || row == inner)
                return multi_submit_cross_vshard(e, c, row, argv, argc);
            conn_reply_text(e, c, e->texts[ND_TEXT_CROSSSLOT]);
            return true;
        }
        is_wide |= s != slot_number;
    }
    if (vshard == ND_VSHARD_NONE && !nd_cmdrow_has_movable_keys(inner)) {
        reply_wrong_arity(e, c, row);
        return true;
    }
    if (vshard == ND_VSHARD_NONE) { /* the arguments are malformed, so the command only replies with an error */
        run_command_inline(e, c, inner, argv + at, argc - at);
        return true;
    }
    if (__builtin_expect((inner->flags & (ND_CMD_PATTERNS | ND_CMD_LATEST)) != 0, 0) &&
        defer_cross_vshard_read_to_python(e, c, row, argv, argc, vshard))
        return true;
    nd_route route = nd_routing_table_lookup(e->page, vshard);
    uint32_t worker = route.here - 1u;
    if (worker != e->cfg.self && (!route.here || !conn_forwards_commands(e, c))) {
        conn_reply_moved(e, c, slot_number, &route);
        return true;
    }
    const plain_command plain = {{row, vshard, argc, argv},
                                 inner,
                                 slot_number,
                                 !c->writes && worker == e->cfg.self && (c->stale_ms || front_leads_vshard(e, vshard))};
    if (__builtin_expect(inner->flags & ND_CMD_PATTERNS, 0))
        is_wide |= sort_may_read_other_vshards(argv + at, argc - at, ND_VSHARD_NONE); /* it has a pattern */
    if (__builtin_expect(is_wide, 0))
        return start_wide_command(e, c, worker, &plain.cmd, inner);
    return pipeline_queue_plain(e, c, &plain) || start_command(e, c, worker, slot_number, &plain.cmd);
}

bool front_route_by_keys(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    return route_by_keys(e, c, row, argv, argc, row, 0);
}

/* Detects an HTTP request. A web page can make a browser send an HTTP request to this port, and its body would be taken
 * for commands. */
static bool is_http(const nd_arg *name)
{
    return (name->len == 4 && strncasecmp((const char *)name->ptr, "post", 4) == 0) ||
           (name->len == 5 && strncasecmp((const char *)name->ptr, "host:", 5) == 0);
}

/* Looks up the command, and checks its arity, level and permissions. Returns NULL after replying with an error. */
static inline const nd_cmdrow *check_command(nd_engine *e, conn *c, const nd_arg *argv, uint32_t argc)
{
    const nd_cmdrow *row = nd_cmdtab_find(e->tab, argv, argc);
    if (!row && is_http(&argv[0])) {
        c->scan.error = "an HTTP request";
        front_protocol_error(e, c);
        return NULL;
    }
    if (!row ||
        ((row->flags & ND_CMD_INTERNAL) && !((c->of_graphs || c->of_tables) && (row->flags & ND_CMD_SIDECAR)))) {
        reply_unknown_command(e, c, argv, argc);
        return NULL;
    }
    if (!nd_cmdrow_arity_fits(row, argc)) {
        reply_wrong_arity(e, c, row);
        return NULL;
    }
    if (__builtin_expect(row->level > e->level, 0)) {
        conn_reply_text(e, c, e->texts[ND_TEXT_NEWER]);
        return NULL;
    }
    return __builtin_expect(!c->unrestricted, 0) && !access_permits_command(e, c, row, argv, argc) ? NULL : row;
}

/* Dispatches ONCE token command … */
static bool dispatch_once_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    const nd_cmdrow *inner = check_command(e, c, argv + 2, argc - 2);
    if (!inner)
        return true;
    if ((inner->flags & ND_CMD_WRITE) && nd_cmdrow_has_keys(inner))
        return route_by_keys(e, c, row, argv, argc, inner, 2);
    conn_reply_text(e, c, "ERR ONCE takes a command that writes keys");
    return true;
}

static inline void count_call_in_commandstats(nd_engine *e, const nd_cmdrow *row)
{
    nd_command_row *seen = &e->m->by_command[row->number];
    if (__builtin_expect(seen->calls++ == 0, 0))
        memcpy(seen->name, row->name, sizeof seen->name);
}

/* Whether the command is MOVE or COPY, possibly inside ONCE. */
static inline bool may_name_database(const nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    uint32_t at;
    if (__builtin_expect((row->flags & ND_CMD_ONCE) != 0, 0))
        row = nd_cmdtab_unwrap_once(e->tab, row, argv, argc, &at);
    return row && (row->flags & ND_CMD_TO_DB);
}

/* Refuses a write to a key that SQL owns, and returns true if it did. */
static bool refuse_sql_owned_write(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    const char *error = c->of_tables ? NULL : sql_owned_key_error(e, row, argv, argc);
    if (error)
        conn_reply_text(e, c, error);
    return error != NULL;
}

/* A client that gets a message can read what its sender wrote before, so PUBLISH waits for those writes. */
static bool channel_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    if (row->key_first && argc > 1 && !conn_serves_slot(e, c, &argv[1]))
        return true;
    if ((row->flags & ND_CMD_CHANGES) && publishers_pause_if_behind(e, c, args_bytes(argv, argc)) && c->scan.want > 0)
        return false;
    if ((row->flags & ND_CMD_CHANGES) && c->head != c->tail && pipeline_should_queue(c))
        pipeline_add_publish(e, c, row, argv, argc);
    else if (conn_is_idle_else_defer_command(c, argv, argc))
        pubsub_run_client_command(e, c, row, argv, argc);
    return true;
}

static bool dispatch_blocking_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    const bool taken = blocking_command(e, c, row, argv, argc);
    c->timing.is_voluntary |= c->waiting != NULL;
    return taken;
}

bool front_dispatch(nd_engine *e, conn *c, const nd_arg *argv, uint32_t argc)
{
    if (__builtin_expect(c->quiet >= ND_QUIET_NEXT, 0) && !clients_advance_reply_skip(c, argv, argc))
        return true;
    const nd_cmdrow *row = check_command(e, c, argv, argc);
    if (__builtin_expect(e->clients->pause != ND_PAUSE_NONE, 0) && row && !session_check_pause(e, c, row, argv, argc))
        return true;
    c->last = row;
    if (row)
        count_call_in_commandstats(e, row);
    if (row && !conn_port_allows_forwarding(e, c))
        conn_detect_key_families(e, c, row, argv, argc);
    if (row && __builtin_expect(c->db || may_name_database(e, row, argv, argc), 0) && !c->named &&
        !databases_prefix_command(e, c, row, &argv, argc))
        return true;
    if (__builtin_expect(e->access->owned_tables != NULL, 0) && row && refuse_sql_owned_write(e, c, row, argv, argc))
        row = NULL;
    if (__builtin_expect(c->queueing || c->listens, 0)) {
        if (row && c->listens && !pubsub_mode_allows_command(e, c, row, argv, argc))
            return true;
        if (c->queueing)
            return multi_queue_command(e, c, row, argv, argc);
    }
    if (!row)
        return true;
    if (__builtin_expect((row->flags & ND_CMD_SCRIPT) != 0, 0))
        return eval_command(e, c, row, argv, argc);
    if ((row->flags & ND_CMD_PYTHON) && (row->flags & ND_CMD_DENYOOM) && e->refuse == ND_TEXT_OOM)
        conn_reply_text(e, c, e->texts[ND_TEXT_OOM]);
    else if (row->flags & ND_CMD_PYTHON)
        conn_defer_to_python(e, c, row, argv, argc);
    else if (row->flags & ND_CMD_FAST)
        run_command_inline(e, c, row, argv, argc);
    else if (__builtin_expect((row->flags & ND_CMD_ONCE) != 0, 0))
        return dispatch_once_command(e, c, row, argv, argc);
    else if (__builtin_expect((row->flags & ND_CMD_SESSION) != 0, 0))
        return multi_run_control_command(e, c, row, argv, argc);
    else if (__builtin_expect((row->flags & ND_CMD_PUBSUB) != 0, 0))
        return channel_command(e, c, row, argv, argc);
    else if (__builtin_expect((row->flags & ND_CMD_BLOCKS) && e->probes, 0) &&
             cold_rows_park_command(e, c, row, argv, argc))
        return cold_rows_save_command(c, argv, argc);
    else if (__builtin_expect((row->flags & ND_CMD_BLOCKS) != 0, 0))
        return dispatch_blocking_command(e, c, row, argv, argc);
    else
        return route_by_keys(e, c, row, argv, argc, row, 0);
    return true;
}
