/* key_cache.c: see key_cache.h. */
#include "groups/txn/key_cache.h"

#include <stdlib.h>
#include <string.h>

#include "base/slot.h"
#include "groups/requests/encoding.h"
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

key_copy *key_cache_find_or_add(key_cache *cs, const nd_arg *name)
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
    cs->workspace.reach = &cs->reach;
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
    key_copy *c = key_cache_find_or_add(cs, name);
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

/* ---- fetching and writing back values ---- */

void key_cache_encode_fetch(const nd_engine *e, const key_copy *c, bytes *reads)
{
    const nd_arg version = {(const uint8_t *)&c->version, 8};
    workspace_request_value_with_command(e, e->borrow_row, &c->name, &version, reads);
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
