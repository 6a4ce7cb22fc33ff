/* command_harness.c: runs one command after another on a store in a directory, the way a worker does after commit.
 *
 * Built into a shared library by command_harness.py; for tests only. Owns all vShards as one group.
 */
#include <errno.h>
#include <poll.h>
#include <string.h>

#include "commands/series/cold.h"
#include "base/slot.h"
#include "groups/queues/parking.h"
#include "store/store_impl.h"
#include "turn/turn.h"

#define ARGS_MAX 1024

typedef struct harness {
    nd_store *store;
    nd_cmdtab *table;
    nd_reply reply, held;
    uint32_t commands;
    uint32_t level; /* the apply level of writes */
    struct nd_cold cold;
    nd_reply due;
    nd_engine *engine; /* only to probe commands; NULL before harness_go_cold */
    nd_metrics metrics;
    uint32_t rounds; /* fetches that the last command waited for */
} harness;

void harness_level(harness *h, uint32_t level) { h->level = level; }

void harness_close(harness *h)
{
    if (h->engine != NULL)
        nd_engine_free(h->engine);
    if (h->store != NULL)
        nd_store_close(h->store);
    nd_cmdtab_free(h->table);
    nd_reply_free(&h->reply);
    nd_reply_free(&h->held);
    nd_reply_free(&h->due);
    nd_reply_free(&h->cold.wants);
    cold_cache_free(&h->cold.cache);
    free(h);
}

harness *harness_open(const char *path)
{
    harness *h = calloc(1, sizeof *h);
    nd_store_cfg cfg = {.path = path,
                        .map_bytes = 64u << 20,
                        .dirty_bytes_max = 64u << 20,
                        .memory_bytes_max = 256u << 20,
                        .txn_rows_max = 4096};
    h->level = ND_APPLY_LEVEL;
    nd_reply_init(&h->reply);
    nd_reply_init(&h->held);
    nd_reply_init(&h->due);
    nd_reply_init(&h->cold.wants);
    h->cold.cache.bytes_max = 64u << 20;
    h->table = nd_cmdtab_new();
    int rc = nd_store_open(&cfg, &h->store);
    for (uint32_t v = 0; rc == 0 && v < ND_VSHARDS; v++)
        rc = nd_store_acquire_vshard(h->store, v, 0);
    if (rc != 0) {
        harness_close(h);
        return NULL;
    }
    return h;
}

/* keys: first, last, step, word_at, streams, count_at and count_step of the command's row. */
int harness_add(harness *h, const char *name, int id, int arity, uint32_t flags, const char *function, const int *keys)
{
    int rc = nd_cmdtab_add(h->table, name, id, arity, flags, keys[0], keys[1], keys[2], function);
    if (rc != 0)
        return rc;
    nd_cmdtab_set_store_keyword(h->table, id, keys[3]);
    if (keys[4])
        nd_cmdtab_set_keys_after_streams(h->table, id);
    nd_cmdtab_set_numkeys_position(h->table, id, keys[5], keys[6]);
    return 0;
}

uint32_t harness_slot(const uint8_t *key, uint32_t len) { return nd_slot_of(key, len); }

/* The state hash of all rows beside the key. */
uint64_t harness_hash(harness *h, const uint8_t *key, uint32_t len)
{
    return nd_store_hash(h->store, nd_vshard_of_key(&(nd_arg){key, len}));
}

/* The vShard of all keys, ND_VSHARD_NONE without keys, or -1 after the CROSSSLOT error. */
static int vshard_of(harness *h, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    int vshard = ND_VSHARD_NONE;
    for (uint32_t n = 0, at; (at = nd_cmdrow_nth_key_index(row, argv, argc, n)) != 0; n++) {
        int v = (int)nd_vshard_of_key(&argv[at]);
        if (vshard != ND_VSHARD_NONE && vshard != v) {
            nd_reply_error(&h->reply, "CROSSSLOT Keys in request don't hash to the same slot");
            return -1;
        }
        vshard = v;
    }
    return vshard == ND_VSHARD_NONE && nd_cmdrow_has_movable_keys(row) ? 0 : vshard;
}

static void run_one(const nd_cmdrow *row, nd_cmd *c)
{
    row->fn(c);
    if (c->lacks && c->reads)
        series_reply_if_archived(c, 0);
}

/* ---- rows that are only on disk ---- */

/* From now on each command is probed and has its rows fetched before it runs. Returns 0 or -errno. */
int harness_go_cold(harness *h)
{
    const nd_engine_cfg cfg = {.workers = 1, .groups = 1, .connections_max = 1, .output_bytes_max = 1u << 30};
    int rc = nd_store_fetch_start(h->store, 8, 1); /* with a delay, no read counts as fast */
    if (rc == 0)
        rc = nd_store_defer_syncs(h->store, true);
    return rc < 0 ? rc : nd_engine_new(&cfg, h->store, h->table, &h->metrics, &h->engine);
}

/* Leaves all rows on disk only, and lets the store forget what it has fetched. Returns 0 or -errno. */
int harness_evict(harness *h)
{
    int rc = nd_store_is_dirty(h->store) ? nd_store_checkpoint_begin(h->store, &(nd_store_group){0}, 1) : 0;
    if (rc < 0)
        return rc;
    while ((rc = nd_store_checkpoint_end(h->store)) == 0)
        poll(&(struct pollfd){nd_store_checkpoint_fd(h->store), POLLIN, 0}, 1, -1);
    h->store->opened_s -= 7;
    nd_store_set_memory_limit(h->store, 0);
    for (int round = 0; round < 4; round++) /* a row that was used stays for one round of the clock */
        nd_store_housekeep(h->store, UINT32_MAX);
    nd_store_set_memory_limit(h->store, 256u << 20);
    return rc < 0 ? rc : 0;
}

uint32_t harness_rounds(harness *h) { return h->rounds; }

uint64_t harness_blocking_reads(harness *h)
{
    nd_fetch_stats stats;
    nd_store_fetch_stats(h->store, &stats);
    return stats.blocking_reads;
}

/* Probes the command and waits for its fetches, as for a client. Returns false if a probe has changed a row. */
static bool fetch_rows(harness *h, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                       int64_t now_ms)
{
    const dest to = {.conn = CONN_CALL};
    const uint64_t before = nd_store_hash(h->store, vshard);
    origin from = {0};
    probe p;
    h->engine->stamp = (uint64_t)now_ms << 16;
    for (h->rounds = 0; parking_begin_disk_probe(h->engine, &from, &to, &p); h->rounds++) {
        probe_command(&p, row, vshard, argv, argc);
        if (!parking_end_disk_probe(&p, &to))
            break;
        from.fetch.spent_ns = 0; /* the result must not depend on the machine's speed */
        while (h->metrics.commands_parked_now) {
            poll(&(struct pollfd){nd_store_fetch_fd(h->store), POLLIN, 0}, 1, -1);
            parking_resume_fetched(h->engine);
        }
    }
    return nd_store_hash(h->store, vshard) == before && !h->engine->fatal;
}

/* ---- commands ---- */

/* Once on a held store, then as it is. -EPROTO: the hold let a change through, or the command changed nothing and answered
 * otherwise than on the held store. */
static int run_twice(harness *h, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, int64_t now_ms, uint64_t seed)
{
    int vshard = vshard_of(h, row, argv, argc);
    if (vshard < 0)
        return 0;
    if (h->engine && !fetch_rows(h, row, (uint32_t)vshard % ND_VSHARDS, argv, argc, now_ms))
        return -EPROTO;
    nd_reply *held = &h->held;
    uint64_t before = nd_store_hash(h->store, (uint32_t)vshard % ND_VSHARDS);
    held->len = 0;
    held->resp = h->reply.resp;
    nd_cmd c = {.store = h->store,
                .vshard = (uint32_t)vshard,
                .vshard_first = 0,
                .vshard_last = ND_VSHARDS - 1,
                .stamp = (uint64_t)now_ms << 16,
                .now_ms = now_ms,
                .seed = seed,
                .number = ++h->commands,
                .level = row->flags & ND_CMD_WRITE ? h->level : 0,
                .argv = argv,
                .argc = argc,
                .reply = held,
                .max_reply_size = SIZE_MAX,
                .reads = (row->flags & ND_CMD_READ) != 0,
                .cold = &h->cold},
           again = c;
    nd_store_take_modified_flag(h->store);
    nd_store_hold_writes(h->store, true);
    run_one(row, &c);
    nd_store_hold_writes(h->store, false);
    bool touched = nd_store_take_modified_flag(h->store);
    bool same = nd_store_hash(h->store, (uint32_t)vshard % ND_VSHARDS) == before;
    if (!same || c.fatal != (touched ? ND_STORE_HELD : 0))
        return -EPROTO;
    again.reply = &h->reply;
    run_one(row, &again);
    same = h->reply.len == held->len && (held->len == 0 || memcmp(h->reply.buf, held->buf, held->len) == 0);
    return touched == nd_store_take_modified_flag(h->store) && (touched || same) ? again.fatal : -EPROTO;
}

/* Length of the reply at *out (valid until the next call), or -errno: a store failure, -ENOSYS for a Python command. */
int64_t harness_run(harness *h, uint32_t argc, const uint8_t *const *ptrs, const uint32_t *lens, int64_t now_ms,
                    uint64_t seed, uint8_t resp, const uint8_t **out)
{
    nd_arg argv[ARGS_MAX];
    if (argc == 0 || argc > ARGS_MAX)
        return -EINVAL;
    for (uint32_t i = 0; i < argc; i++)
        argv[i] = (nd_arg){ptrs[i], lens[i]};
    h->reply.len = 0;
    h->reply.resp = resp;
    const nd_cmdrow *row = nd_cmdtab_find(h->table, argv, argc);
    char text[ND_CMD_ERROR_BYTES] = "";
    int rc = 0;
    if (row == NULL)
        nd_cmdtab_unknown_command_error(h->table, argv, argc, text);
    else if (!nd_cmdrow_arity_fits(row, argc))
        nd_cmdrow_wrong_arity(row, text);
    else
        rc = row->fn == NULL ? -ENOSYS : run_twice(h, row, argv, argc, now_ms, seed);
    if (*text != 0)
        nd_reply_error(&h->reply, text);
    *out = h->reply.buf;
    return rc < 0 ? rc : (int64_t)h->reply.len;
}

/* ---- parts of series in objects ---- */

/* The parts of a series that are due to leave; valid until the next call. */
int64_t harness_due(harness *h, const uint8_t *key, uint32_t len, int64_t after_ms, const uint8_t **out)
{
    const nd_arg name = {key, len};
    nd_cmd c = {.store = h->store, .vshard = nd_vshard_of_key(&name), .now_ms = 1, .reply = &h->due};
    h->due.len = 0;
    series_parts_to_archive(&c, &name, after_ms, SIZE_MAX, &h->due);
    *out = h->due.buf;
    return c.fatal < 0 ? c.fatal : (int64_t)h->due.len;
}

/* What commands have lacked since the last call. */
int64_t harness_wants(harness *h, const uint8_t **out)
{
    const size_t n = h->cold.wants.len;
    *out = h->cold.wants.buf;
    h->cold.wants.len = 0;
    return (int64_t)n;
}

void harness_fetched(harness *h, const uint8_t *part, uint32_t len) { cold_cache_put(&h->cold.cache, part, len); }

void harness_forget(harness *h) { cold_cache_free(&h->cold.cache); }
