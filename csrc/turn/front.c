/* front.c: accepts clients, parses their input, and dispatches each command (front.h). */
#define _GNU_SOURCE 1 /* accept4 */
#include "turn/front.h"

#include <arpa/inet.h>
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <string.h>
#include <strings.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/slot.h"
#include "channels/monitor.h"
#include "channels/publishers.h"
#include "channels/pubsub.h"
#include "channels/tracking.h"
#include "clients/access.h"
#include "clients/admission.h"
#include "clients/budget.h"
#include "clients/databases.h"
#include "clients/owned_keys.h"
#include "clients/large_replies.h"
#include "clients/moved.h"
#include "clients/tls.h"
#include "clients/turn_time.h"
#include "commands/cmd_util.h"
#include "engine/group.h"
#include "groups/engines/feed.h"
#include "groups/engines/pacing.h"
#include "groups/apply.h"
#include "groups/evict.h"
#include "groups/forward.h"
#include "groups/txn/coordinator.h"
#include "groups/txn/locks.h"
#include "groups/txn/txn.h"
#include "groups/engines/vector_sets.h"
#include "peers/peer.h"
#include "store/once.h"
#include "turn/cold_rows.h"
#include "turn/eval.h"
#include "turn/events.h"
#include "turn/multi.h"
#include "turn/pipeline.h"
#include "turn/session.h"
#include "turn/turn.h"
#include "waiting/blocking.h"

#define LISTENER 0xFFFFFF00u /* epoll data of listening sockets: LISTENER | port kind */
#define IN_KEEP 16384        /* an idle connection keeps no larger input buffer than this */
#define LOOK_AHEAD 16        /* how many pipelined commands have their rows prefetched together */
#define ACCEPTS_PER_POLL 64
#define DISCARD_READS_MAX 16 /* most reads per turn from a client whose input is discarded */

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

static void protocol_error(nd_engine *e, conn *c)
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
        run(e, row, 0, argv, argc, &when, &c->out);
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
    ND_ASSERT(c->origin.pending == 0 || c->origin.vshards);
    if (c->origin.pending && (c->origin.vshards >> (vshard & 63) & 1))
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
    if (c->out.len > before && c->out.buf[before] == '-') /* there is no reply if the store fails */
        e->m->errors++;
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
bool front_forward(nd_engine *e, conn *c, const nd_cmdrow *row, uint32_t worker, uint32_t vshard, const nd_arg *argv,
                   uint32_t argc)
{
    size_t size = peer_command_bytes(argv, argc);
    if (c->scan.want > 0 && !front_may_forward(e, worker, row, size)) {
        peer_pause_client(e, worker, c);
        return false;
    }
    dest to = front_reply_destination(e, c);
    front_charge_estimated_time(e, c, row);
    peer_account_command(e, conn_reserve_reply_slot(e, c, (row->flags & ND_CMD_WRITE) != 0, 0), worker, size);
    peer_forward(e, worker, row, vshard, argv, argc, &to);
    return true;
}

/* Holds the connection until the log has room for its write. Refuses the write if the log is stuck. */
bool front_wait_for_log_space(nd_engine *e, conn *c)
{
    if (e->late) {
        e->m->overload_refusals++;
        conn_reply_text(e, c, e->texts[ND_TEXT_OVERLOAD]);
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

/* Routes a command by its keys. `inner`, which begins at argv[at], is the command that ONCE wraps, or else `row`. */
static inline bool route_by_keys(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                                 const nd_cmdrow *inner, uint32_t at)
{
    uint32_t k = nd_cmdrow_nth_key_index(inner, argv + at, argc - at, 0), slot_number = 0, vshard = ND_VSHARD_NONE;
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
            if ((row->flags & ND_CMD_SPLIT) || (row == inner && distributed_txns_enabled(e)))
                return multi_submit_cross_vshard(e, c, row, argv, argc);
            conn_reply_text(e, c, e->texts[ND_TEXT_CROSSSLOT]);
            return true;
        }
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
    if (pipeline_queue_if_blocked(e, c, row, inner, vshard, argv, argc))
        return true;
    if (worker != e->cfg.self)
        return front_forward(e, c, row, worker, vshard, argv, argc);
    enum read_result result = __builtin_expect(e->probes, 0) ? read_or_park(e, c, row, vshard, argv, argc)
                                                             : try_inline_read(e, c, row, vshard, argv, argc);
    if (result != OTHERWISE)
        return result == TAKEN;
    bool log_is_full = c->writes && __builtin_expect(write_must_wait(e, row), 0);
    if (log_is_full && (e->late || c->scan.want > 0))
        return front_wait_for_log_space(e, c);
    dest to = front_reply_destination(e, c);
    front_charge_estimated_time(e, c, row);
    conn_reserve_reply_slot(e, c, (row->flags & ND_CMD_WRITE) != 0, 0);
    submit(e, row, vshard, argv, argc, &to, &c->origin);
    if (log_is_full) /* an inline command is always taken: the one after it waits */
        peer_pause_client(e, e->cfg.self, c);
    return true;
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
        protocol_error(e, c);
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
    if (__builtin_expect(nd_cmdrow_min_apply_level(row, argv, argc) > e->level, 0)) {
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

/* Dispatches one command. Returns false under backpressure (front.h). */
static bool dispatch(nd_engine *e, conn *c, const nd_arg *argv, uint32_t argc)
{
    if (__builtin_expect(c->quiet >= ND_QUIET_NEXT, 0) && !clients_advance_reply_skip(c, argv, argc))
        return true;
    const nd_cmdrow *row = check_command(e, c, argv, argc);
    if (__builtin_expect(e->clients->pause != ND_PAUSE_NONE, 0) && row && !session_check_pause(e, c, row, argv, argc))
        return true;
    c->last = row;
    if (__builtin_expect(c->scripts, 0) && row && !eval_order_after_pending_scripts(e, c, row, argv, argc))
        return true;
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
    if (row->flags & ND_CMD_PYTHON)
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
        return blocking_command(e, c, row, argv, argc);
    else
        return route_by_keys(e, c, row, argv, argc, row, 0);
    return true;
}

/* Whether the scanned command, of this size, must wait for admission. */
static bool must_wait_for_admission(nd_engine *e, conn *c, size_t size)
{
    if (!c->admitted && !c->queueing) {
        const nd_cmdrow *row = nd_cmdtab_find(e->tab, c->scan.argv, c->scan.argc);
        if (!row || !(row->flags & (ND_CMD_WRITE | ND_CMD_SCRIPT)))
            return false;
    }
    return !admission_request(e, c, size);
}

/* Call after a dispatch, with c->tail from before it. */
static inline void charge_dispatched_command(nd_engine *e, conn *c, uint32_t tail, size_t size)
{
    c->uncharged += size + ADMISSION_COMMAND_BYTES;
    if (c->queueing || c->solo == SOLO_WAITS)
        return;
    if (c->tail != tail && c->tail != c->head && (c->writing || e->shared_n))
        admission_charge(e, c);
    c->uncharged = 0;
}

/* Dispatches the command that was kept until the connection became idle. */
static void dispatch_deferred(nd_engine *e, conn *c)
{
    nd_arg *argv = c->py_argv;
    uint8_t *kept = c->py_bytes;
    c->py_argv = NULL;
    c->py_bytes = NULL;
    c->solo = SOLO_NONE;
    const uint32_t argc = c->py_argc, tail = c->tail;
    bool taken = dispatch(e, c, argv, argc);
    ND_ASSERT(taken); /* a kept command is always taken, like an inline one */
    charge_dispatched_command(e, c, tail, 0);
    if (monitor_is_active(e))
        monitor_show_command(e, c, argv, argc);
    if (c->tracker)
        tracking_record_reads(e, c, c->last, argv, argc);
    free(argv);
    free(kept);
}

/* Dispatches the scanned command, or returns false. An inline command is always taken: the one after it waits. */
static inline bool admit_and_dispatch(nd_engine *e, conn *c, size_t size)
{
    const uint32_t tail = c->tail;
    const size_t uncharged = c->uncharged;
    if (admission_is_contended(e) && must_wait_for_admission(e, c, size) && c->scan.want > 0)
        return false;
    if (!dispatch(e, c, c->scan.argv, c->scan.argc)) {
        c->uncharged = uncharged;
        return false;
    }
    charge_dispatched_command(e, c, tail, size);
    return true;
}

/* ---- a connection's input ---- */

/* Whether the connection's next command may be dispatched. A client that does not read its replies gets no more. */
static bool may_dispatch(nd_engine *e, conn *c)
{
    if (c->closing || c->cut || c->held || c->unadmitted || c->starved || c->python != PY_NONE || c->solo ||
        c->origin.fetch.waits || c->tail - c->head >= SLOTS_MAX || c->pipeline_bytes > PIPELINE_BYTES_MAX)
        return false;
    if (turn_time_exceeds_budget(e, c->planned_ns)) {
        if (c->head != c->tail)
            return false;
        c->planned_ns = 0;
    }
    c->full = !conn_has_output_room(e, c);
    return !c->full;
}

/* Invalidations that are known when a scan begins precede the replies to its commands. */
static bool may_process_input(nd_engine *e, conn *c)
{
    return may_dispatch(e, c) && !(__builtin_expect(c->tracker != NULL, 0) && tracking_delays_input(e, c));
}

/* Parses a header such as "*12\r\n" or "$12\r\n" at *at, of at most 5 digits. Returns -1 for anything else. */
static int64_t peek_number(const uint8_t *p, size_t n, size_t *at, uint8_t kind)
{
    size_t i = *at;
    if (i >= n || p[i++] != kind)
        return -1;
    int64_t value = 0;
    size_t first = i;
    for (; i < n && i - first < 5 && p[i] >= '0' && p[i] <= '9'; i++)
        value = value * 10 + (p[i] - '0');
    if (i == first || i + 1 >= n || p[i] != '\r')
        return -1;
    *at = i + 2;
    return value;
}

/* Finds the first argument of the command at *at, and advances *at. Returns false unless the command is short and
 * complete. */
static bool peek_key(uint8_t *p, size_t n, size_t *at, nd_arg *key)
{
    int64_t argc = peek_number(p, n, at, '*');
    if (argc < 2 || argc > 8)
        return false;
    for (int64_t i = 0; i < argc; i++) {
        int64_t len = peek_number(p, n, at, '$');
        if (len < 0 || *at + (size_t)len + 2 > n)
            return false;
        if (i == 1)
            *key = (nd_arg){p + *at, (uint32_t)len};
        *at += (size_t)len + 2;
    }
    return true;
}

/* Prefetches the rows of the next pipelined commands into the CPU cache, as a miss is most of a GET's cost. It
 * assumes that the first argument is the key. Returns the number of commands seen. */
static uint32_t prefetch_rows(nd_engine *e, uint8_t *p, size_t n)
{
    uint64_t place[LOOK_AHEAD];
    uint32_t vshard[LOOK_AHEAD], seen = 0;
    nd_arg key[LOOK_AHEAD];
    for (size_t at = 0; seen < LOOK_AHEAD && peek_key(p, n, &at, &key[seen]);)
        seen++;
    if (seen < 2)
        return seen; /* a single command gains nothing from a prefetch */
    for (uint32_t i = 0; i < seen; i++) {
        vshard[i] = nd_vshard_of_slot(nd_slot_of(key[i].ptr, key[i].len));
        if (nd_routing_table_lookup(e->page, vshard[i]).here != e->cfg.self + 1)
            vshard[i] = ND_VSHARD_NONE;
        else
            place[i] = nd_store_prefetch(e->store, vshard[i], &key[i]);
    }
    for (uint32_t i = 0; i < seen; i++)
        if (vshard[i] != ND_VSHARD_NONE)
            nd_store_prefetch_row(e->store, vshard[i], place[i]);
    return seen;
}

/* Parses and dispatches the commands in p[0..n). Returns the number of bytes consumed. */
static size_t process_input(nd_engine *e, conn *c, uint8_t *p, size_t n)
{
    size_t at = 0;
    const dest self = {.conn = c->idx, .gen = c->origin.gen, .src = SRC_LOCAL};
    e->clients->served = &self;
    uint32_t prefetched = 0; /* prefetched commands that are not dispatched yet */
    const uint64_t busy_ns = e->busy_ns;
    while (at < n && (at ? may_dispatch(e, c) : may_process_input(e, c))) {
        if (front_turn_is_spent(e, busy_ns)) {
            conn_resume(e, c);
            break;
        }
        if (prefetched == 0 && !c->writes && !c->db &&
            !nd_resp_has_partial_command(&c->scan)) /* keys of other databases are longer */
            prefetched = prefetch_rows(e, p + at, n - at);
        prefetched -= prefetched > 0;
        int64_t used = nd_resp_scan(&c->scan, p + at, n - at);
        if (used == 0)
            break;
        if (used < 0) {
            protocol_error(e, c);
            at = n;
            break;
        }
        if (c->scan.argc) { /* an empty line or array is no command */
            c->named = c->asked = false;
            c->piped = at + (size_t)used < n;
            e->rest = p + at + used;
            e->rest_n = n - at - (size_t)used;
            if (!admit_and_dispatch(e, c, (size_t)used)) {
                nd_resp_next(&c->scan); /* to be scanned from its first byte again */
                break;
            }
            if (__builtin_expect(c->tracker != NULL, 0))
                tracking_record_reads(e, c, c->last, c->scan.argv, c->scan.argc);
            if (__builtin_expect(feed_is_active(e), 0))
                pace_indexed_writes(e, c, c->last, c->scan.argv, c->scan.argc);
            e->m->commands++;
            if (monitor_is_active(e))
                monitor_show_command(e, c, c->scan.argv, c->scan.argc);
        } else if (__builtin_expect(c->scan.refused != NULL, 0)) {
            if (c->queueing)
                multi_queue_command(e, c, NULL, NULL, 0);
            conn_reply_text(e, c, c->scan.refused);
        }
        at += (size_t)used;
        nd_resp_next(&c->scan);
    }
    e->clients->served = NULL;
    e->rest_n = 0;
    return c->closing ? n : at;
}

static void buffer_input(conn *c, const uint8_t *p, size_t n)
{
    memcpy(bytes_reserve(&c->in, n), p, n);
    c->in.len += n;
}

static void process_buffered_input(nd_engine *e, conn *c)
{
    size_t used = process_input(e, c, c->in.p, c->in.len);
    if (used) {
        c->in.len -= used;
        memmove(c->in.p, c->in.p + used, c->in.len);
    }
    if (c->in.len == 0 && c->in.cap > IN_KEEP) {
        free(c->in.p);
        c->in = (bytes){0};
    }
    budget_update_conn_memory(e, c);
}

/* Handles the end of the client's input; it may still read its replies. Returns false if the connection was closed. */
static bool on_input_end(nd_engine *e, conn *c)
{
    if (c->head == c->tail && c->python == PY_NONE && c->in.len == 0 && c->out.len == c->sent) {
        conn_close(e, c);
        return false;
    }
    c->ended = c->muted = true;
    c->more = false;
    conn_update_epoll(e, c);
    conn_resume(e, c); /* for what is left of the input */
    return true;
}

/* Returns how much to read next, so that the rest of a large value takes few reads. */
static size_t next_read_size(const conn *c)
{
    const nd_resp *r = &c->scan;
    return nd_resp_is_array(r) && r->bulk > READ_BYTES ? r->pos + (size_t)r->bulk + 2 - c->in.len : READ_BYTES;
}

/* Reads from the socket once, and dispatches the commands. Returns false if the connection was closed. */
static bool read_and_dispatch(nd_engine *e, conn *c)
{
    bool fresh = c->in.len == 0;
    size_t room = fresh ? READ_BYTES : next_read_size(c);
    if (!fresh && c->in.cap - c->in.len < room && nd_resp_is_array(&c->scan)) {
        int answer = budget_request_memory(e, c, nd_grown_capacity(c->in.cap, c->in.len + room) - c->in.cap, true);
        if (answer == BUDGET_NO)
            budget_discard_command(e, c);
        if (answer != BUDGET_YES)
            return true;
    }
    uint8_t *to = fresh ? e->rbuf : bytes_reserve(&c->in, room);
    ssize_t n = __builtin_expect(!c->ssl, 1) ? recv(c->fd, to, room, 0) : tls_recv(c, to, room);
    if (n <= 0) {
        if (n < 0 && !c->gone && (errno == EAGAIN || errno == EINTR))
            return true;
        if (n < 0)
            conn_mark_lost(e, c);
        return on_input_end(e, c);
    }
    c->more |= c->gone;
    e->m->bytes_in += (uint64_t)n;
    c->last_us = e->now_us;
    peers_read_preceding_messages(e);
    if (fresh) {
        size_t used = process_input(e, c, to, (size_t)n);
        if (used < (size_t)n) {
            buffer_input(c, to + used, (size_t)n - used);
            budget_update_conn_memory(e, c);
        }
    } else {
        c->in.len += (size_t)n;
        process_buffered_input(e, c);
    }
    if (c->in.len > e->cfg.query_bytes_max) {
        e->m->query_limit_closed++;
        conn_log_event(e, c, ND_EVENT_QUERY_LIMIT, c->in.len, "");
        conn_close(e, c);
        return false;
    }
    if (c->pipeline)
        pipeline_advance(e, c);
    if (c->more) /* epoll will not report this input again */
        conn_resume(e, c);
    return true;
}

/* Discards the input of a client that is being disconnected, until it closes its side. */
static void discard_input(nd_engine *e, conn *c)
{
    for (int i = 0; i < DISCARD_READS_MAX; i++) {
        ssize_t n = recv(c->fd, e->rbuf, READ_BYTES, 0);
        if (n < 0 && (errno == EAGAIN || errno == EINTR))
            return;
        if (n <= 0) {
            conn_close(e, c);
            return;
        }
    }
}

static void client_event(nd_engine *e, conn *c, uint32_t events)
{
    if (c->left_us) {
        discard_input(e, c);
        return;
    }
    if (c->in_handshake) {
        int rc = tls_handshake(e, c);
        if (rc < 0)
            conn_close(e, c);
        if (rc <= 0)
            return;
        events |= EPOLLIN; /* data may have come with the last of the handshake */
    }
    if (events & EPOLLOUT)
        conn_schedule_flush(e, c), c->watch_out = false, conn_update_epoll(e, c);
    if ((events & EPOLLRDHUP) && c->waiting) { /* a blocked client that has left must not take an element */
        conn_close(e, c);
        return;
    }
    if (events & (EPOLLHUP | EPOLLERR)) {
        conn_mark_lost(e, c);
        return;
    }
    if ((events & EPOLLRDHUP) && c->muted) {
        c->watch_gone = false;
        conn_update_epoll(e, c);
    }
    if (events & EPOLLIN) {
        if (!c->resuming && may_process_input(e, c)) {
            read_and_dispatch(e, c);
        } else if (!c->muted) {
            c->muted = true; /* epoll is level-triggered, and would report the unread input in every turn */
            conn_update_epoll(e, c);
        }
    }
}

/* Whether this half of the turn, which began at `busy_ns`, has done enough. */
static bool turn_is_over(const nd_engine *e, uint64_t busy_ns)
{
    return e->made > OUTPUT_PER_TURN || turn_time_exceeds_budget(e, (e->busy_ns - busy_ns) / TURN_BUDGETS);
}

static void resume_connections(nd_engine *e)
{
    const uint64_t busy_ns = e->busy_ns;
    uint32_t n = e->resume.n, i = 0; /* connections that resume again meanwhile wait for the next turn */
    for (; i < n && !turn_is_over(e, busy_ns); i++) {
        conn *c = e->conns[e->resume.v[i]];
        if (!c || !c->resuming)
            continue;
        c->resuming = false;
        if (large_reply_is_next(c))
            large_reply_request_memory(e, c);
        if (c->solo == SOLO_WAITS && c->head == c->tail && !c->origin.fetch.waits)
            dispatch_deferred(e, c);
        if (c->in.len)
            process_buffered_input(e, c);
        if (c->pipeline)
            pipeline_advance(e, c);
        if (c->more && !c->resuming && may_process_input(e, c) && !read_and_dispatch(e, c))
            continue;
        if (c->ended && !c->resuming && may_process_input(e, c)) { /* no whole command is left */
            c->closing = true;
            conn_schedule_flush(e, c);
        } else if (c->muted && !c->ended && !c->resuming && may_process_input(e, c)) {
            c->muted = false;
            conn_update_epoll(e, c);
        }
    }
    memmove(e->resume.v, e->resume.v + i, (e->resume.n - i) * sizeof *e->resume.v);
    e->resume.n -= i;
}

/* ---- listening ---- */

static void refuse_client(nd_engine *e, int fd, bool tls)
{
    char line[176];
    int n = snprintf(line, sizeof line, "-%s\r\n", e->texts[ND_TEXT_MAXCLIENTS]);
    if (!tls && send(fd, line, (size_t)n, MSG_NOSIGNAL) < 0)
        e->m->errors++;
    close(fd);
}

static void accept_clients(nd_engine *e, uint32_t listener)
{
    bool tls = listener & ND_LISTEN_TLS;
    for (int i = 0; i < ACCEPTS_PER_POLL; i++) {
        if (tls && !tls_may_start_handshake(e)) {
            tls_pause_listener(e, listener, LISTENER | listener);
            return;
        }
        struct sockaddr_storage from = {0};
        socklen_t from_len = sizeof from;
        int fd = accept4(e->listen_fd[listener], (struct sockaddr *)&from, &from_len, SOCK_NONBLOCK | SOCK_CLOEXEC);
        if (fd < 0)
            return; /* EAGAIN, a client that left, or no descriptors: the next poll tries again */
        if (!access_accepts_client(e, fd, &from, tls))
            continue;
        int one = 1;
        setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
        if (!budget_admits_client(e) || !conn_new(e, fd, listener & ~ND_LISTEN_TLS, tls))
            refuse_client(e, fd, tls);
    }
}

int nd_engine_listen(nd_engine *e, int fd, uint32_t port_kind)
{
    ND_ASSERT(port_kind <= (ND_PORT_WORKER | ND_LISTEN_TLS) && e->listen_fd[port_kind] < 0);
    struct epoll_event ev = {.events = EPOLLIN, .data.u32 = LISTENER | port_kind};
    if (epoll_ctl(e->epoll_fd, EPOLL_CTL_ADD, fd, &ev) < 0)
        return -errno;
    e->listen_fd[port_kind] = fd;
    return 0;
}

int nd_engine_adopt_socket(nd_engine *e, int fd, uint32_t kind, uint32_t *idx, uint32_t *gen)
{
    conn *c = kind != ND_ADOPT_CLIENT || budget_admits_client(e) ? conn_new(e, fd, ND_PORT_HTTP, false) : NULL;
    if (!c)
        return -EMFILE;
    c->sidecar = kind != ND_ADOPT_CLIENT;
    c->of_graphs = kind == ND_ADOPT_GRAPHS;
    c->of_tables = kind == ND_ADOPT_TABLES;
    if (c->sidecar)
        nd_engine_set_conn_user(e, c->idx, c->origin.gen, NULL);
    *idx = c->idx;
    *gen = c->origin.gen;
    return 0;
}

void nd_engine_unlisten(nd_engine *e)
{
    for (int i = 0; i < 4; i++) {
        if (e->listen_fd[i] >= 0)
            close(e->listen_fd[i]);
        e->listen_fd[i] = -1;
    }
}

/* ---- the turn ---- */

static void poll_clients(nd_engine *e)
{
    struct epoll_event events[EVENTS_PER_POLL];
    e->made = 0;
    e->tls->left = HANDSHAKES_PER_TURN;
    const bool resumes = e->resume.n != 0; /* which reads and mutes sockets */
    if (resumes)
        resume_connections(e);
    e->made = 0; /* new input has its own budget, apart from resumed pipelines */
    int n = events_take(e, !resumes, events);
    const uint64_t busy_ns = e->busy_ns;
    for (int i = 0; i < n && !turn_is_over(e, busy_ns); i++) { /* epoll reports the rest again */
        uint32_t id = events[i].data.u32;
        if (id == BLOCKING_TIMER) {
            blocking_on_timer(e);
            continue;
        }
        if (id == PARKING_EVENT)
            continue; /* the next turn begins by collecting the fetched rows */
        if (id >= LISTENER) {
            accept_clients(e, id & 0xFF);
            continue;
        }
        conn *c = e->conns[id];
        if (c)
            client_event(e, c, events[i].events);
    }
}

int nd_engine_poll(nd_engine *e, uint64_t now_us, uint64_t stamp, uint32_t rung)
{
    e->now_us = now_us;
    set_read_stamp(e, stamp);
    if (__builtin_expect(!e->locks->known, 0)) {
        locks_load(e);
        parking_tick(e);
    }
    e->m->turns++;
    if (__builtin_expect(e->evictor->bytes_max != 0, 0)) /* other workers may have made room, or used it up */
        evict_enforce_limit(e);
    forward_reset_time_budget(e);
    parking_resume_fetched(e);
    if (e->rounds % 2 == 0)
        peers_serve_queued_commands(e);
    if (e->rings)
        peers_poll(e, rung);
    poll_clients(e);
    if (e->rounds % 2 == 1)
        peers_serve_queued_commands(e);
    blocking_serve_ready(e);
    coordinator_advance(e);
    if (e->fatal)
        return e->fatal;
    return (e->open_groups.n || e->txns->first ? ND_TURN_PROPOSE : 0) | (has_python_work(e) ? ND_TURN_PYTHON : 0);
}
