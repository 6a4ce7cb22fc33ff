/* key_cache.c: see key_cache.h. */
#include "groups/scripts/key_cache.h"

#include <stdlib.h>
#include <string.h>

#include "base/slot.h"
#include "commands/rdb/dump.h"
#include "commands/rdb/rdb.h"
#include "commands/series/rules.h"
#include "groups/scripts/multikey.h"
#include "groups/scripts/replay.h"
#include "groups/scripts/speculate.h"
#include "groups/txn/coordinator.h"
#include "groups/txn/txn.h"
#include "store/coll.h"

#define BYTES_MAX (64u << 20)
#define COPIES_MAX (1u << 17)
/* After using a key that is not cached, scripts may run so many more commands, and further ones for each known key. */
#define CALLS_AFTER_MISS 16384
#define CALLS_PER_KNOWN_KEY 16
#define FREED_PAGES 1024

/* ---- lookup by key name ---- */

static uint32_t *find_bucket(const key_cache *cs, const nd_arg *name)
{
    uint32_t i = (uint32_t)nd_rowhash_key(name->ptr, name->len);
    for (;; i++) {
        uint32_t *place = &cs->buckets[i & (cs->buckets_cap - 1)];
        const nd_arg *known = *place ? &cs->v[*place - 1].name : NULL;
        if (!known || nd_bytes_equal(known, name))
            return place;
    }
}

static void grow_table(key_cache *cs)
{
    cs->cap = cs->cap ? 2 * cs->cap : 64;
    cs->v = realloc(cs->v, cs->cap * sizeof *cs->v);
    free(cs->buckets);
    cs->buckets_cap = 2 * cs->cap;
    cs->buckets = calloc(cs->buckets_cap, sizeof *cs->buckets);
    ND_ASSERT(cs->v && cs->buckets);
    for (uint32_t i = 0; i < cs->n; i++)
        *find_bucket(cs, &cs->v[i].name) = i + 1;
}

static key_copy *find_or_add_key(key_cache *cs, const nd_arg *name)
{
    uint32_t *place = cs->n ? find_bucket(cs, name) : NULL;
    if (place && *place)
        return &cs->v[*place - 1];
    if (cs->n == cs->cap)
        grow_table(cs);
    uint8_t *own = malloc(name->len + 1);
    ND_ASSERT(own);
    if (name->len)
        memcpy(own, name->ptr, name->len);
    key_copy *c = &cs->v[cs->n];
    *c = (key_copy){.name = {own, name->len}, .vshard = (uint16_t)nd_vshard_of_key(name)};
    *find_bucket(cs, &c->name) = ++cs->n;
    return c;
}

void key_cache_free(key_cache *cs)
{
    for (uint32_t i = 0; i < cs->n; i++)
        free((void *)(uintptr_t)cs->v[i].name.ptr);
    free(cs->v);
    free(cs->buckets);
    free(cs->command_keys.v);
    workspace_free(&cs->workspace);
    *cs = (key_cache){0};
}

bool key_cache_is_large(const key_cache *cs)
{
    return cs->n > COPIES_MAX || (cs->workspace.store && nd_store_bytes(cs->workspace.store) > BYTES_MAX);
}

/* ---- beginning and ending a run of scripts ---- */

static void on_key_accessed(void *cs, const nd_arg *name) { key_cache_require_key(cs, name); }

void key_cache_begin_script_run(nd_engine *e, key_cache *cs, list *keys, uint64_t holder, int64_t now_ms)
{
    workspace_open(e, &cs->workspace, now_ms);
    partials_begin_run(&cs->workspace.partials, holder);
    cs->reach = (nd_reach){on_key_accessed, cs};
    cs->workspace.reach = key_cache_allows_unnamed_keys(e) ? &cs->reach : NULL;
    cs->runs++;
    cs->keys = keys;
    cs->dry_run = holder == 0;
    cs->time_us = 0;
    cs->written = (write_set){0};
    cs->calls_after_miss_max = CALLS_AFTER_MISS + CALLS_PER_KNOWN_KEY * keys->n;
    cs->calls_after_miss = cs->failing_effects = cs->scripts = cs->evals = 0;
    for (uint32_t i = 0; i < keys->n; i++) {
        key_copy *c = &cs->v[keys->v[i]];
        c->run = cs->runs;
        c->logs_value = false;
        if (holder && c->partial)
            partial_reset_fetch_state(c->partial);
    }
    (void)nd_store_savepoint(cs->workspace.store);
}

key_copy *key_cache_require_key(key_cache *cs, const nd_arg *name)
{
    key_copy *c = find_or_add_key(cs, name);
    const bool fresh = c->run != cs->runs;
    bit_set(cs->vshards.bits, c->vshard);
    if (fresh) {
        c->run = cs->runs;
        c->logs_value = false;
        list_push(cs->keys, (uint32_t)(c - cs->v));
    }
    cs->calls_after_miss += !cs->calls_after_miss && (cs->dry_run ? c->version == 0 : fresh);
    cs->workspace.partials.run_is_void |= cs->calls_after_miss != 0;
    return c;
}

void key_cache_undo_script(nd_engine *e, key_cache *cs, size_t mark)
{
    const int rc = nd_store_rollback(cs->workspace.store, mark);
    e->fatal = rc < 0 && !e->fatal ? rc : e->fatal;
    for (uint32_t i = 0; i < cs->keys->n; i++)
        cs->v[cs->keys->v[i]].logs_value &= cs->v[cs->keys->v[i]].script != cs->scripts;
}

void key_cache_end_script_run(nd_engine *e, key_cache *cs, bool keep_changes)
{
    int rc = 0;
    if (keep_changes)
        nd_store_release_savepoint(cs->workspace.store);
    else
        rc = nd_store_rollback(cs->workspace.store, 0);
    for (uint32_t i = 0; keep_changes && i < cs->keys->n; i++) { /* RENAME may have replaced a complete copy */
        key_copy *c = &cs->v[cs->keys->v[i]];
        if (c->partial && c->partial->sparse && c->partial->holder == cs->workspace.partials.holder)
            c->version = c->loaded_version; /* the copy is complete if it was read whole or overwritten */
        if (c->version && key_holds_partial_copy(&cs->workspace.partials, &c->name))
            c->version = 0;
    }
    uint8_t gone[ND_OWNER_BYTES_MAX];
    uint32_t len;
    while (keep_changes && rc >= 0 && nd_store_orphan_get(cs->workspace.store, ND_VSHARD_PRIVATE, gone, &len) == 1)
        rc = nd_coll_free_orphan(cs->workspace.store, ND_VSHARD_PRIVATE, FREED_PAGES);
    e->fatal = rc < 0 && !e->fatal ? rc : e->fatal;
}

/* ---- commands ---- */

/* Runs a command on the copies. If its keys are logged by their final values, logs its keyspace events. */
static bool run_on_copies(nd_engine *e, key_cache *cs, const command *c, bool logs_value, nd_reply *reply)
{
    speculation *t = &e->script->speculation;
    const bool changed = workspace_run_recorded(e, &cs->workspace, c, reply, logs_value ? &t->effects : NULL);
    t->needs_space |= changed && (c->row->flags & ND_CMD_DENYOOM);
    return changed;
}

void key_cache_run_command_part(nd_engine *e, key_cache *cs, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv,
                                uint32_t argc, nd_reply *reply)
{
    const uint32_t first = nd_cmdrow_nth_key_index(row, argv, argc, 0);
    const size_t begun = reply->len;
    const bool restores_module = row == e->coordinator->restore_row && argv[3].len && argv[3].ptr[0] == RDB_MODULE;
    if (restores_module && !dump_is_restorable(&argv[3], e->level, reply))
        return; /* refuse now a RESTORE that the real vShard would refuse, as of a series with compaction rules */
    const command c = {.row = row, .argv = argv, .argc = argc};
    const bool logs_value = first && find_or_add_key(cs, &argv[first])->logs_value;
    if (!run_on_copies(e, cs, &c, logs_value, reply) || logs_value)
        return;
    speculate_record_write(e, row, vshard, argv, argc);
    cs->failing_effects += reply->len > begun && reply->buf[begun] == '-';
}

static bool writes_series_with_rules(const key_cache *cs, const borrowed_keys *keys)
{
    const workspace *w = &cs->workspace;
    for (uint32_t i = 0; i < keys->n; i++)
        if (keys->v[i].written && series_has_rules(w->store, ND_VSHARD_PRIVATE, &keys->v[i].name, w->now_ms))
            return true;
    return false;
}

/* Runs a command that cannot be replayed from the log, and flags the keys that it may have changed, so that their final
 * values are logged instead. */
static void run_and_log_values(nd_engine *e, key_cache *cs, const borrowed_keys *keys, const command *c,
                               nd_reply *reply)
{
    if (writes_series_with_rules(cs, keys)) {
        nd_reply_error(reply, ERR_RULES_STAY);
        return;
    }
    const bool changed = run_on_copies(e, cs, c, true, reply);
    for (uint32_t i = 0; changed && i < keys->n; i++) {
        key_copy *copy = find_or_add_key(cs, &keys->v[i].name);
        copy->script = copy->logs_value ? copy->script : cs->scripts;
        copy->logs_value |= keys->v[i].written;
    }
}

/* Runs a command, and logs it in another form (replay.h). */
static void run_and_log_rewritten(nd_engine *e, key_cache *cs, const command *c, nd_reply *reply)
{
    const size_t begun = reply->len;
    if (!run_on_copies(e, cs, c, false, reply))
        return;
    const nd_arg result = {reply->buf + begun, (uint32_t)(reply->len - begun)};
    replay_encode_deterministic_writes(e, c, &result, &e->script->speculation.effects);
}

/* Whether replaying the command on the real keys could give a different result than it gave on the cached copies. */
static bool is_unrepeatable(const nd_cmdrow *row)
{
    return (row->flags & ND_CMD_PATTERNS) || (row->traits & ND_TRAIT_RANDOM);
}

static void dispatch_keyed_command(nd_engine *e, key_cache *cs, const borrowed_keys *keys, const nd_cmdrow *row,
                                   const nd_arg *argv, uint32_t argc, nd_reply *reply)
{
    const command c = {.row = row, .argv = argv, .argc = argc};
    bool several = false, logs_value = false;
    for (uint32_t i = 0; i < keys->n; i++) {
        several |= keys->v[i].vshard != keys->v[0].vshard;
        logs_value |= find_or_add_key(cs, &keys->v[i].name)->logs_value;
    }
    /* If a key is logged by its final value, a replayed multi-key command would see the key's old value. */
    const bool apart = several || (logs_value && keys->n > 1), splits = speculate_splits_by_key(row, argc, apart);
    if (!(row->flags & ND_CMD_WRITE) || keys->n == 0)
        workspace_run(e, &cs->workspace, row, argv, argc, reply);
    else if (splits || (!apart && !is_unrepeatable(row)))
        txn_run_command(e, row, splits ? ND_VSHARD_NONE : keys->v[0].vshard, argv, argc, reply);
    else if (!logs_value && replay_can_rewrite_command(e, row))
        run_and_log_rewritten(e, cs, &c, reply);
    else if (!multikey_run_as_steps(e, row, argv, argc, reply))
        run_and_log_values(e, cs, keys, &c, reply);
}

nd_called key_cache_run_redis_call(nd_engine *e, key_cache *cs, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                                   nd_reply *reply)
{
    borrowed_keys *keys = &cs->command_keys;
    keys->n = 0;
    borrowed_add_command_keys(e, keys, row, argv, argc);
    for (const borrowed_key *key = keys->v; keys->n && key < keys->v + keys->n; key++) {
        key_cache_require_key(cs, &key->name);
        if (!key->written)
            continue;
        if (touches_only_named_keys(row))
            write_set_add_key(&cs->written, key->vshard, &key->name);
        else
            write_set_add(&cs->written, row, key->vshard, argv, argc);
    }
    if (cs->calls_after_miss && cs->calls_after_miss++ > cs->calls_after_miss_max)
        return ND_CALL_ENDS;
    const uint64_t seed = cs->workspace.seed;
    dispatch_keyed_command(e, cs, keys, row, argv, argc, reply);
    cs->workspace.seed = nd_mix64(seed + 1) + 1; /* the same in every run, however many steps the command took */
    cs->calls_after_miss += !cs->calls_after_miss && cs->workspace.partials.missed;
    return ND_CALL_DONE;
}

/* ---- fetching and writing back values ---- */

void key_cache_encode_fetch(const nd_engine *e, const key_copy *c, bytes *reads)
{
    const nd_cmdrow *row = key_cache_allows_unnamed_keys(e) ? e->borrow_row : e->copy_row;
    const nd_arg version = {(const uint8_t *)&c->version, 8};
    workspace_request_value_with_command(e, row, &c->name, &version, reads);
}

const char *key_cache_load_reply(nd_engine *e, key_cache *cs, key_copy *c, uint64_t holder, uint64_t version,
                                 const nd_arg *answer, char error[WORKSPACE_ERROR_BYTES])
{
    borrowed_key key = {.name = c->name, .vshard = c->vshard};
    if (c->partial && c->partial->holder == holder)
        return NULL;
    cs->workspace.seed = nd_store_scan_cursor_tag(e->store); /* all copies of a set get the same, secret order */
    cs->workspace.partials.holder = holder;
    if (c->partial)
        partial_copy_delete(&cs->workspace.partials, c->partial);
    const char *problem = workspace_load_fetched_value(e, &cs->workspace, &key, answer, error);
    c->partial = key.partial;
    c->loaded_version = version;
    c->version = problem || key.partial ? 0 : version;
    return problem;
}

const char *key_cache_write_back(nd_engine *e, key_cache *cs, const key_copy *c, bytes *writes,
                                 char error[WORKSPACE_ERROR_BYTES])
{
    return workspace_write_back(e, &cs->workspace, &(borrowed_key){.name = c->name, .vshard = c->vshard}, writes,
                                error);
}
