/* multi.c: see multi.h. */
#include "turn/multi.h"

#include <string.h>

#include "base/database.h"
#include "base/num.h"
#include "base/slot.h"
#include "channels/pubsub.h"
#include "channels/tracking.h"
#include "clients/access.h"
#include "clients/databases.h"
#include "clients/owned_keys.h"
#include "clients/moved.h"
#include "engine/entry.h"
#include "groups/coordinator/fan_out.h"
#include "groups/coordinator/intake.h"
#include "groups/scripts/keyspace.h"
#include "groups/scripts/multikey.h"
#include "groups/txn/element_move.h"
#include "groups/local/txn.h"
#include "groups/rows/watch.h"
#include "peers/peer.h"
#include "store/once.h"
#include "turn/multi_python.h"
#include "turn/cold_rows.h"
#include "turn/divided.h"
#include "turn/eval.h"
#include "turn/front.h"
#include "turn/pipeline.h"
#include "turn/turn.h"

#define NO_WORKER UINT32_MAX

static const char TOO_LONG[] = "ERR this transaction is longer than 17 MiB: send it in several parts";
static const char FLUSHES_BESIDE_SCRIPTS[] =
    "ERR FLUSHALL and FLUSHDB cannot be in a transaction with scripts, or with SORT over several slots";
static const char LISTS_BETWEEN_WRITES[] =
    "ERR listings and queries of all keys cannot be between the writes of a transaction: put them first or last";

typedef struct multi {
    bytes commands, watches; /* encoded as in txn_request */
    uint32_t n;
    uint32_t worker, vshard; /* the location of one of its keys; NO_WORKER before the first key */
    bool spans_workers;      /* the keys are on several workers, or in several replicated groups */
    bool needs_locks;        /* the transaction needs the coordinator; with scripts, `spans_workers` decides instead */
    bool queue_failed, writes;
    bool changes; /* CLIENT PAUSE WRITE holds the transaction; unlike `writes`, this ignores read-only scripts */
    bool scripts; /* the transaction has a script, or a command that runs like one */
    bool flushes; /* the transaction has FLUSHALL or FLUSHDB */
    bool flushes_database_0;
    bool lists_after_write;       /* Python answers such a listing after all writes, so no further one may follow */
    python_queue python_commands; /* the commands that Python answers */
    uint8_t db;                   /* the connection's database at MULTI */
    list malformed;               /* offsets of commands with a wrong key count, which any worker can refuse */
} multi;

static multi *get_or_create_multi(conn *c)
{
    if (!c->multi) {
        c->multi = calloc(1, sizeof *c->multi);
        ND_ASSERT(c->multi);
        c->multi->worker = NO_WORKER;
    }
    return c->multi;
}

void multi_end(nd_engine *e, conn *c)
{
    if (!c->multi)
        return;
    e->m->info.watching -= c->multi->watches.len != 0;
    free(c->multi->commands.p);
    free(c->multi->watches.p);
    free(c->multi->malformed.v);
    free(c->multi->python_commands.commands.p);
    c->db = c->queueing ? c->multi->db : c->db;
    free(c->multi);
    c->multi = NULL;
    c->queueing = false;
}

uint32_t multi_queued_command_count(const conn *c) { return c->multi ? c->multi->n + c->multi->python_commands.n : 0; }

nd_arg multi_watched_keys(const conn *c) { return c->multi ? bytes_view(&c->multi->watches) : (nd_arg){0}; }

size_t multi_bytes(const conn *c)
{
    return c->multi ? c->multi->commands.cap + c->multi->watches.cap + c->multi->python_commands.commands.cap : 0;
}

bool multi_has_writes(const conn *c) { return c->multi && c->multi->changes; }

static void answer_ok(nd_engine *e, conn *c, const char *word)
{
    uint32_t seq = c->tail;
    char text[16];
    int n = snprintf(text, sizeof text, "+%s\r\n", word);
    conn_reserve_reply_slot(e, c, false, 0);
    conn_complete_slot(e, c, seq, (const uint8_t *)text, (size_t)n);
}

static bool refuse_command(nd_engine *e, conn *c, const char *text)
{
    if (c->queueing)
        c->multi->queue_failed = true;
    conn_reply_text(e, c, text);
    return true;
}

/* ---- keys ---- */

typedef struct place {
    uint32_t slot, vshard;
    uint32_t worker; /* on this node; NO_WORKER if the node has no replica */
    nd_route route;
    bool spans_vshards; /* the keys are in several vShards */
    bool spans_workers; /* the keys are on several workers, or in groups that commit independently */
    bool needs_locks;   /* the keys span workers, or the command needs all its vShards at once */
} place;

static bool needs_separate_commit(const nd_engine *e, const place *a, uint32_t worker, uint32_t vshard)
{
    return a->worker != worker ||
           (e->shared_n && group_number_of_vshard(e, a->vshard) != group_number_of_vshard(e, vshard));
}

static place locate_key(const nd_engine *e, const nd_arg *key)
{
    uint32_t slot_number = nd_slot_of(key->ptr, key->len), vshard = nd_vshard_of_slot(slot_number);
    nd_route route = nd_routing_table_lookup(e->page, vshard);
    return (place){.slot = slot_number, .vshard = vshard, .worker = route.here - 1u, .route = route};
}

/* Whether a reserved key is the name of a prefix in a sidecar's WATCH (groups/rows/watch.h). */
static bool watches_prefix(const conn *c, const nd_cmdrow *row, const nd_arg *key)
{
    return c->sidecar && strcmp(row->name, "watch") == 0 && key->len > ND_OWN_PREFIX_BYTES &&
           key->ptr[ND_OWN_PREFIX_BYTES] == WATCH_PREFIX_MARK;
}

/* Locates the keys of the command that begins at argv[at]. Returns NULL, or the error that prevents it from running. */
static const char *locate_keys(nd_engine *e, const conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                               uint32_t at, place *out)
{
    *out = (place){.vshard = ND_VSHARD_NONE};
    for (uint32_t n = 0, k; (k = nd_cmdrow_nth_key_index(row, argv + at, argc - at, n)) != 0; n++) {
        const nd_arg *key = &argv[at + k];
        if (key->len > ND_KEY_BYTES_MAX)
            return e->texts[ND_TEXT_KEY_TOO_LONG];
        if (names_reserved_key(c, key) && !watches_prefix(c, row, key))
            return ND_ONCE_OWNS_TEXT;
        const place where = locate_key(e, key);
        out->spans_vshards |= n > 0 && where.vshard != out->vshard;
        out->spans_workers |= n > 0 && needs_separate_commit(e, &where, out->worker, out->vshard);
        if (n == 0)
            *out = where;
    }
    out->needs_locks = out->spans_workers || (out->spans_vshards && !(row->flags & ND_CMD_SPLIT));
    return NULL;
}

/* Returns true if this connection can reach the keys. Otherwise replies MOVED. */
static bool redirect_unless_local(nd_engine *e, conn *c, const place *where)
{
    bool finds = where->worker != NO_WORKER && conn_forwards_commands(e, c);
    if (where->worker == e->cfg.self || finds)
        return true;
    if (c->queueing)
        c->multi->queue_failed = true;
    conn_reply_moved(e, c, where->slot, &where->route);
    return false;
}

/* Whether the transaction already has a key. Only the first key can redirect the client. */
static bool has_first_key(const conn *c) { return c->multi && c->multi->worker != NO_WORKER; }

/* ---- submitting ---- */

/* Submits the transaction to its keys' worker, or to the coordinator if it needs locks. Returns false under
 * backpressure. */
static bool submit_transaction(nd_engine *e, conn *c, const txn_request *request, bool writes, bool needs_locks,
                               uint32_t worker, uint32_t vshard)
{
    routed_request routed = {.cmd.vshard = vshard, .worker = worker};
    route_transaction(e, c, c->tail, request, writes, needs_locks, &routed);
    if (routed.worker != e->cfg.self && routed.worker != NO_WORKER)
        return front_forward(e, c, routed.worker, ALL_SLOTS, &routed.cmd);
    bool log_is_full = writes && write_must_wait(e, e->exec_row);
    if (log_is_full && (e->waits.backlog.late || c->scan.want > 0))
        return front_wait_for_log_space(e, c);
    const dest to = pipeline_begin_request(e, c, ALL_SLOTS, writes);
    if (needs_locks)
        coordinator_submit(e, &routed.distributed, writes, &to);
    else
        txn_submit(e, request, &to);
    if (log_is_full) /* an inline command is always taken: the one after it waits */
        peer_pause_client(e, e->cfg.self, c);
    return true;
}

/* ---- MULTI … EXEC ---- */

static bool python_commands_permitted(nd_engine *e, conn *c)
{
    const nd_cmdrow *row;
    uint32_t flags, place, argc;
    for (size_t at = 0; (row = python_queue_next(e, &c->multi->python_commands, &at, &flags, &place, &argc));)
        if (!access_permits_command(e, c, row, e->argv, argc))
            return false;
    return true;
}

/* Checks the queued commands again, because the user's ACL rules may have changed since. */
static bool still_permitted(nd_engine *e, conn *c)
{
    const bytes *all = &c->multi->commands;
    if (!c->unrestricted && !python_commands_permitted(e, c))
        return false;
    for (size_t at = 0; !c->unrestricted && at < all->len;) {
        const nd_cmdrow *row = nd_cmdtab_by_id(e->tab, get16(all->p + at));
        at += 4;
        uint32_t argc = decode_args(e, all->p, all->len, &at);
        if (row == e->call_row) { /* a script carries the rules from when it was queued */
            if (e->argv[2].len == c->user->form.len &&
                memcmp(e->argv[2].ptr, c->user->form.ptr, c->user->form.len) == 0)
                continue;
            conn_reply_text(e, c, "NOPERM the rules of this user have changed since the script was queued");
            return false;
        }
        const bool flushes = row == e->empty_row; /* argv[0] is the name that the client sent */
        if (!access_permits_command(e, c, flushes ? nd_cmdtab_find(e->tab, e->argv, 1) : row, e->argv,
                                    flushes ? 1 : argc))
            return false;
    }
    return true;
}

/* Gives the commands with a wrong key count a vShard that the transaction uses anyway. */
static void assign_vshard_to_malformed(const nd_engine *e, multi *m)
{
    for (uint32_t i = 0; i < m->malformed.n; i++)
        put16(m->commands.p + m->malformed.v[i] + 2, (uint16_t)(m->worker == NO_WORKER ? e->vshard_first : m->vshard));
}

/* Hands EXEC to Python, which submits the other commands and answers its own. */
static void exec_in_python(nd_engine *e, conn *c, const txn_request *request, bool needs_locks)
{
    const multi *m = c->multi;
    uint8_t head[TXN_HEAD_BYTES];
    nd_arg argv[4];
    const nd_cmdrow *row =
        (needs_locks ? coordinator_encode_request : txn_encode_request)(e, request, m->writes, head, argv);
    const uint32_t worker = needs_locks ? coordinator_worker(e, m->writes, request) : m->worker;
    const bool none = worker == NO_WORKER;
    const uint32_t vshard = needs_locks ? ND_COORDINATOR_VSHARD : none ? e->vshard_first : m->vshard;
    python_queue_exec(e, c, &m->python_commands, row, argv, none ? e->cfg.self : worker, vshard);
}

static void track_reads(nd_engine *e, conn *c)
{
    const txn_request queued = {.commands = bytes_view(&c->multi->commands)};
    command one;
    for (size_t at = 0; next_command(e, &queued, &at, &one);)
        if (one.row == e->call_row)
            tracking_record_txn_script(e, c, one.argv + CALL_FIXED, call_header_of(one.argv).keys_n);
        else
            tracking_record_txn_command(e, c, one.row, one.argv, one.argc);
}

static txn_request build_request(const multi *m)
{
    return (txn_request){.commands = bytes_view(&m->commands), .watches = bytes_view(&m->watches), .n = m->n};
}

static bool is_distributed(const multi *m) { return m->scripts ? m->spans_workers : m->needs_locks; }

/* Returns true if the transaction has joined the connection's queue, or was refused. */
static bool exec_in_pipeline(nd_engine *e, conn *c)
{
    const multi *m = c->multi;
    const txn_request request = build_request(m);
    if (!pipeline_should_queue(c) || m->python_commands.n || m->worker == NO_WORKER ||
        queued_flush_error(e, m->flushes_database_0))
        return false;
    if (!still_permitted(e, c))
        return true;
    const bool is_queued = pipeline_add_transaction(e, c, &request, m->vshard, is_distributed(m));
    if (is_queued && c->tracker)
        track_reads(e, c);
    return is_queued;
}

static bool exec_command(nd_engine *e, conn *c, const nd_arg *argv, uint32_t argc)
{
    if (!c->queueing)
        return refuse_command(e, c, "ERR EXEC without MULTI");
    multi *m = c->multi;
    if (m->queue_failed) {
        c->monitor_lines.len = 0;
        multi_end(e, c);
        return refuse_command(e, c, "EXECABORT Transaction discarded because of previous errors.");
    }
    assign_vshard_to_malformed(e, m);
    if (exec_in_pipeline(e, c)) {
        multi_end(e, c);
        return true;
    }
    if (!conn_is_idle_else_defer_command(c, argv, argc))
        return true;
    /* A table may have been created since the flush was queued. */
    const char *error =
        m->scripts && m->flushes ? FLUSHES_BESIDE_SCRIPTS : queued_flush_error(e, m->flushes_database_0);
    if (error) {
        multi_end(e, c);
        return refuse_command(e, c, error);
    }
    if (__builtin_expect(e->probes, 0) && cold_rows_park_transaction(e, c, &m->commands, &m->watches))
        return cold_rows_save_command(c, argv, argc);
    if (still_permitted(e, c)) {
        if (c->tracker)
            track_reads(e, c);
        const txn_request request = build_request(m);
        const bool needs_locks = is_distributed(m);
        if (m->python_commands.n)
            exec_in_python(e, c, &request, needs_locks);
        else if (!submit_transaction(e, c, &request, m->writes, needs_locks, m->worker, m->vshard))
            return false;
        c->exec_acks = (uint32_t)(strlen("+OK\r\n") + m->n * strlen("+QUEUED\r\n"));
    }
    multi_end(e, c);
    return true;
}

/* Adds keys to the transaction's location. */
static void extend_txn_key_location(nd_engine *e, multi *m, const place *where)
{
    if (where->vshard == ND_VSHARD_NONE)
        return;
    bool others = m->worker != NO_WORKER && needs_separate_commit(e, where, m->worker, m->vshard);
    m->spans_workers |= others || where->spans_workers;
    m->needs_locks |= others || where->needs_locks;
    m->worker = where->worker;
    m->vshard = where->vshard;
}

static bool watch_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    place where;
    if (c->queueing) {
        conn_reply_text(e, c, "ERR WATCH inside MULTI is not allowed");
        return true;
    }
    const char *error = locate_keys(e, c, row, argv, argc, 0, &where);
    if (!error && !has_first_key(c) && !redirect_unless_local(e, c, &where))
        return true;
    if (!error && !conn_is_idle_else_defer_command(c, argv, argc))
        return true;
    if (!error && __builtin_expect(e->probes, 0) && cold_rows_park_command(e, c, row, argv, argc))
        return cold_rows_save_command(c, argv, argc);
    if (error)
        return refuse_command(e, c, error);
    extend_txn_key_location(e, get_or_create_multi(c), &where);
    const bool needs_locks = where.needs_locks || c->multi->spans_workers;
    if (where.worker == e->cfg.self || needs_locks) {
        const dest to = pipeline_begin_request(e, c, ALL_SLOTS, false);
        c->solo = SOLO_WATCHES;
        if (needs_locks)
            coordinator_run_watch_command(e, argv + 1, argc - 1, &to);
        else
            txn_handle_request(e, &(vshard_request){e->watch_row, where.vshard, argc, argv, &to});
        return true;
    }
    if (!front_forward(e, c, where.worker, ALL_SLOTS, &(command){e->watch_row, where.vshard, argc, argv}))
        return false;
    c->solo = SOLO_WATCHES;
    return true;
}

void multi_store_watch_versions(nd_engine *e, conn *c, const uint8_t **p, size_t *n)
{
    const uint8_t *end = memchr(*p, '\n', *n);
    if (*n == 0 || (*p)[0] != '$' || !end)
        return; /* an error: nothing is watched */
    size_t len = strtoull((const char *)*p + 1, NULL, 10);
    e->m->info.watching += c->multi->watches.len == 0 && len != 0;
    bytes_add(&c->multi->watches, end + 1, len);
    if (c->sidecar)
        return; /* a sidecar gets the versions, to compare them with later ones (workers/engines/sql/txn/marks.py) */
    *p = (const uint8_t *)"+OK\r\n";
    *n = 5;
}

bool multi_run_control_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    switch (row->name[0]) {
    case 'm': /* MULTI */
        if (c->queueing) {
            conn_reply_text(e, c, "ERR MULTI calls can not be nested");
            return true;
        }
        get_or_create_multi(c)->db = c->db;
        c->queueing = true;
        answer_ok(e, c, "OK");
        return true;
    case 'e':
        return exec_command(e, c, argv, argc);
    case 'w':
        return watch_command(e, c, row, argv, argc);
    case 'd': /* DISCARD */
        if (!c->queueing)
            return refuse_command(e, c, "ERR DISCARD without MULTI");
        /* fall through */
    default: /* UNWATCH */
        multi_end(e, c);
        answer_ok(e, c, "OK");
        return true;
    }
}

static void append_encoded_command(nd_engine *e, conn *c, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv,
                                   uint32_t argc)
{
    multi *m = c->multi;
    size_t size = peer_command_bytes(argv, argc);
    if (m->commands.len + size > TXN_BYTES_MAX) {
        refuse_command(e, c, TOO_LONG);
        return;
    }
    if (m->lists_after_write && (row->flags & ND_CMD_WRITE)) {
        refuse_command(e, c, LISTS_BETWEEN_WRITES);
        return;
    }
    log_encode(&m->commands, row->id, (uint16_t)vshard, argv, argc);
    m->n++;
    m->writes |= (row->flags & ND_CMD_WRITE) != 0;
    answer_ok(e, c, "QUEUED");
}

/* Queues a script together with its text, database and user, as it may run on another worker. */
static bool queue_script(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    script_call call;
    place where = {.vshard = ND_VSHARD_NONE};
    const char *error = eval_parse(e, c, row, argv, argc, &call);
    if (!error && eval_needs_python(e, c, row, &call)) {
        conn_defer_to_python(e, c, row, argv, argc);
        return true;
    }
    if (!error && call.keys_n)
        where = locate_key(e, &call.argv[0]);
    if (!error && call.keys_n && !has_first_key(c) && !redirect_unless_local(e, c, &where))
        return true;
    for (uint32_t i = 0; !error && i < call.keys_n; i++) {
        const place of_key = locate_key(e, &call.argv[i]);
        extend_txn_key_location(e, c->multi, &of_key);
    }
    if (error)
        return refuse_command(e, c, error);
    uint8_t head[CALL_HEAD_BYTES];
    call.flags |= call.script ? CALL_EXCLUSIVE : CALL_UNKNOWN;
    c->multi->changes |= eval_may_write(&call);
    argc = call_encode(e, &call, head, &argv);
    c->multi->scripts = true;
    append_encoded_command(e, c, e->call_row, where.vshard, argv, argc);
    keyspace_free(c);
    return true;
}

static bool command_has_name(const nd_cmdrow *row, const char *name) { return strcmp(row->name, name) == 0; }

/* Queues a flush, as a command with one key for each vShard. */
static bool queue_flush(nd_engine *e, conn *c, const nd_arg *argv, uint32_t argc)
{
    place where;
    const char *error = locate_keys(e, c, e->empty_row, argv, argc, 0, &where);
    if (!error && !redirect_unless_local(e, c, &where))
        return true;
    if (error)
        return refuse_command(e, c, error);
    extend_txn_key_location(e, c->multi, &where);
    c->multi->flushes = true;
    append_encoded_command(e, c, e->empty_row, ND_VSHARD_NONE, argv, argc);
    return true;
}

/* Applies a queued SELECT to the commands that are queued after it. */
static void apply_queued_select(conn *c, const nd_arg *number)
{
    int64_t db;
    if (nd_parse_i64(number->ptr, number->len, &db) && db >= 0 && db < ND_DATABASES)
        c->db = (uint8_t)db;
}

static bool queue_python_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    multi *m = c->multi;
    nd_arg flush[FLUSH_ARGS];
    if (command_has_name(row, "quit") || command_has_name(row, "reset")) {
        multi_end(e, c);
        conn_defer_to_python(e, c, row, argv, argc);
        return true;
    }
    if (command_has_name(row, "shutdown"))
        return refuse_command(e, c, "ERR Command not allowed inside a transaction");
    const uint32_t flush_argc = rewrite_flush(e, c, row, argv, argc, flush);
    m->flushes_database_0 |= flush_argc && (c->db == 0 || command_has_name(row, "flushall"));
    const char *error = flush_argc ? queued_flush_error(e, m->flushes_database_0) : NULL;
    if (error)
        return refuse_command(e, c, error);
    if (flush_argc)
        return queue_flush(e, c, flush, flush_argc);
    if (m->python_commands.commands.len + peer_command_bytes(argv, argc) > TXN_BYTES_MAX)
        return refuse_command(e, c, TOO_LONG);
    python_queue_add(&m->python_commands, row, argv, argc, c->db | (m->writes ? QUEUED_AFTER_WRITE : 0),
                     m->n + m->python_commands.n);
    m->lists_after_write |= m->writes && (row->traits & ND_TRAIT_READS_ALL_GROUPS);
    if (command_has_name(row, "select"))
        apply_queued_select(c, &argv[1]);
    if (command_has_name(row, "script|load")) { /* a later EVALSHA must find the script */
        char sha[ND_SHA_HEX];
        (void)nd_engine_script_load(e, argv[2].ptr, argv[2].len, sha);
    }
    answer_ok(e, c, "QUEUED");
    return true;
}

bool multi_queue_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    if (!row) {
        c->multi->queue_failed = true;
        return true;
    }
    if ((row->flags & ND_CMD_SESSION) && strcmp(row->name, "unwatch") != 0)
        return multi_run_control_command(e, c, row, argv, argc);
    if (e->refuse == ND_TEXT_OOM && (row->flags & ND_CMD_DENYOOM) && !c->sidecar) /* sidecars read EXEC's reply */
        return refuse_command(e, c, e->texts[ND_TEXT_OOM]);
    c->multi->changes |= (row->flags & (ND_CMD_CHANGES | ND_CMD_WRITE)) && !(row->flags & ND_CMD_SCRIPT);
    if (row->flags & ND_CMD_PYTHON)
        return queue_python_command(e, c, row, argv, argc);
    if (row->flags & ND_CMD_SCRIPT)
        return queue_script(e, c, row, argv, argc);
    if ((row->flags & ND_CMD_PUBSUB) && pubsub_needs_connection(row))
        return refuse_command(e, c,
                              "ERR subscriptions cannot be part of a transaction here: send them before or after");
    if (row->flags & ND_CMD_PUBSUB) {
        append_encoded_command(e, c, row, ND_VSHARD_NONE, argv, argc);
        return true;
    }
    uint32_t at;
    const nd_cmdrow *inner = nd_cmdtab_unwrap_once(e->tab, row, argv, argc, &at);
    if (at && (!inner || !nd_cmdrow_arity_fits(inner, argc - at) || !(inner->flags & ND_CMD_WRITE) ||
               !nd_cmdrow_has_keys(inner) || (inner->flags & ND_CMD_INTERNAL)))
        return refuse_command(e, c, "ERR ONCE takes a command that writes keys");
    place where;
    const char *error = locate_keys(e, c, inner, argv, argc, at, &where);
    if (!error && at && where.spans_vshards)
        error = e->texts[ND_TEXT_CROSSSLOT];
    if (!error && where.vshard != ND_VSHARD_NONE && !has_first_key(c) && !redirect_unless_local(e, c, &where))
        return true;
    if (error)
        return refuse_command(e, c, error);
    extend_txn_key_location(e, c->multi, &where);
    if (reads_unnamed_remote_keys(row, argv, argc, where.vshard))
        c->multi->scripts = c->multi->spans_workers = true;
    if (where.vshard == ND_VSHARD_NONE && nd_cmdrow_has_movable_keys(inner))
        list_push(&c->multi->malformed, (uint32_t)c->multi->commands.len);
    /* If a key lacks its value, the command does nothing and has an error in EXEC's reply. */
    bool whole = !(row->flags & ND_CMD_SPLIT) || nd_cmdrow_args_divide_among_keys(row, argc);
    append_encoded_command(e, c, row, where.spans_vshards && whole ? ND_VSHARD_NONE : where.vshard, argv, argc);
    return true;
}

/* ---- one command over several vShards ---- */

/* `request` is the encoded command. Returns false under backpressure. */
static bool submit_command_as_txn(nd_engine *e, conn *c, const command *cmd, const txn_request *request,
                                  const place *where)
{
    const bool is_near = !where->spans_workers && is_cross_vshard_list_or_set_move(cmd);
    const bool needs_locks = where->needs_locks && !is_near;
    if (pipeline_should_queue(c) && pipeline_add_transaction(e, c, request, where->vshard, needs_locks))
        return true;
    if (!conn_is_idle_else_defer_command(c, cmd->argv, cmd->argc))
        return true;
    if (__builtin_expect(e->probes, 0) && !where->spans_workers &&
        cold_rows_park_command(e, c, cmd->row, cmd->argv, cmd->argc))
        return cold_rows_save_command(c, cmd->argv, cmd->argc);
    return submit_transaction(e, c, request, (cmd->row->flags & ND_CMD_WRITE) != 0, needs_locks, where->worker,
                              where->vshard);
}

bool multi_submit_cross_vshard(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    place where;
    const char *error = locate_keys(e, c, row, argv, argc, 0, &where);
    char text[ND_CMD_ERROR_BYTES];
    if (!error && (row->flags & ND_CMD_SPLIT) && !nd_cmdrow_args_divide_among_keys(row, argc)) {
        nd_cmdrow_wrong_arity(row, text);
        error = text;
    }
    if (error)
        return refuse_command(e, c, error);
    if (!redirect_unless_local(e, c, &where))
        return true;
    const command whole = {.row = row, .vshard = ND_VSHARD_NONE, .argc = argc, .argv = argv};
    bytes encoded = {0};
    log_encode(&encoded, row->id, ND_VSHARD_NONE, argv, argc);
    txn_request request = {
        .commands = bytes_view(&encoded), .watches = bytes_view(&(bytes){0}), .n = 1, .single = true};
    bool taken = submit_command_as_txn(e, c, &whole, &request, &where);
    free(encoded.p);
    return taken;
}
