/* expiry.c: see expiry.h. */
#include "groups/vshard/expiry.h"

#include "clients/clients.h"
#include "commands/hash.h"
#include "engine/entry.h"
#include "groups/queues/lock_table.h"
#include "groups/queues/parking.h"
#include "store/expiry.h"

/* ---- pages of deleted collections ---- */

void submit_orphan_page_cleanup(nd_engine *e)
{
    uint32_t vshard = nd_store_orphans_next(e->store, 0);
    while (vshard < ND_VSHARDS && !may_propose_deletes(e, vshard))
        vshard = nd_store_orphans_next(e->store, vshard + 1);
    if (vshard == ND_VSHARDS || !e->free_row || e->parking->frees)
        return;
    const nd_arg name = command_name_arg(e->free_row);
    parking_submit_background(e, e->free_row, vshard, &name, 1);
}

/* ---- expiry ---- */

typedef struct sweep_ctx {
    nd_engine *e;
    bytes found; /* the expired keys, each as u32 vShard, i64 expiry time in ms, u32 key length, key */
} sweep_ctx;

static void collect_expired_key(void *ctx, uint32_t vshard, const nd_arg *key, int64_t expire_ms)
{
    sweep_ctx *s = ctx;
    uint8_t *p = bytes_reserve(&s->found, 16 + key->len);
    put32(p, vshard);
    put64(p + 4, (uint64_t)expire_ms);
    put32(p + 12, key->len);
    memcpy(p + 16, key->ptr, key->len);
    s->found.len += 16 + key->len;
}

static bool may_expire_keys_in_vshard(void *ctx, uint32_t vshard)
{
    return may_delete_some_keys(((sweep_ctx *)ctx)->e, vshard);
}

/* Prefetches from disk the internal row that holds the expiry time of a hash's fields. The command that deletes expired
 * fields (nd.hexpire) writes this row without listing it as a key, so the usual prefetch would miss it. */
static void prefetch_hash_expiry_row(nd_engine *e, uint32_t vshard, const nd_arg *clock)
{
    if (!e->probes || !nd_store_begin_deferring_reads(e->store))
        return;
    (void)nd_store_get(e->store, vshard, clock, INT64_MIN, false, &(nd_row){0});
    (void)nd_store_fetch_deferred_reads(e->store, NULL);
}

int nd_engine_sweep_expired(nd_engine *e, uint64_t stamp, uint64_t now_us, uint32_t due_max, uint32_t rows_max)
{
    ND_ASSERT(e->expire_row);
    e->now_us = now_us;
    if (e->clients->pause != ND_PAUSE_NONE)
        return 0; /* reads already miss the expired keys */
    if (e->gathered_bytes > e->cfg.gather_bytes_max)
        return 0; /* the log has a backlog: keys whose deletes are still queued would be found again and again */
    sweep_ctx s = {.e = e};
    const int64_t now_ms = (int64_t)(stamp >> 16);
    /* While many earlier deletes wait for rows from disk, skip the disk scan but report that work is left. */
    int found = rows_max && e->parking->own >= rows_max
                    ? (int)rows_max
                    : nd_store_find_expired_on_disk(e->store, now_ms, rows_max, may_expire_keys_in_vshard,
                                                    collect_expired_key, &s);
    if (found >= 0)
        found += (int)nd_store_find_expired(e->store, now_ms, due_max, collect_expired_key, &s);
    for (size_t at = 0; at < s.found.len;) {
        const uint8_t *p = s.found.p + at;
        char text[24];
        int n = snprintf(text, sizeof text, "%lld", (long long)get64(p + 4));
        uint32_t next = 16 + get32(p + 12);
        nd_arg key = {p + 16, get32(p + 12)};
        if (!may_delete_some_keys(e, get32(p)) || !locks_allow_delete(e, get32(p), &key)) {
            at += next;
            continue;
        }
        const bool fields = hash_key_from_expiry_row(&key); /* only some fields of a hash have expired, not the key */
        if (fields)
            prefetch_hash_expiry_row(e, get32(p), &(nd_arg){p + 16, get32(p + 12)});
        const nd_cmdrow *row = fields ? e->hexpire_row : e->expire_row;
        nd_arg argv[3] = {command_name_arg(row), key, {(const uint8_t *)text, (uint32_t)n}};
        parking_submit_background(e, row, get32(p), argv, fields ? 2 : 3);
        at += next;
    }
    free(s.found.p);
    return found;
}
