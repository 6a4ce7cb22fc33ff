/* cold_fetch.c: see cold_fetch.h. */
#include "groups/engines/cold_fetch.h"

#include <errno.h>

#include "clients/conn.h"
#include "engine/entry.h"
#include "groups/queues/lock_table.h"
#include "groups/rows/run.h"

#define SCAN_ROWS 200
#define DUE_BYTES (4u << 20) /* most bytes of series samples that one scan returns */

void cold_fetch_init(nd_engine *e)
{
    colds *all = e->colds;
    nd_reply_init(&all->cold.wants);
    nd_reply_init(&all->given);
    nd_reply_init(&all->found);
    all->number = 1;
    e->cold = &all->cold;
}

void cold_fetch_free(nd_engine *e)
{
    colds *all = e->colds;
    while (all->first) {
        deferred_cmd *next = all->first->next;
        free(all->first);
        all->first = next;
    }
    cold_cache_free(&all->cold.cache);
    nd_reply_free(&all->cold.wants);
    nd_reply_free(&all->given);
    nd_reply_free(&all->found);
}

/* ---- waiting commands ---- */

static void enqueue_command(colds *all, deferred_cmd *k, uint64_t until)
{
    k->until = until;
    if (all->first)
        all->last->next = k;
    else
        all->first = k;
    all->last = k;
}

void cold_fetch_enqueue(nd_engine *e, const vshard_request *req)
{
    deferred_cmd *k = deferred_new(e, req);
    if (k)
        enqueue_command(e->colds, k, e->colds->number);
}

/* ---- fetching, which Python drives ---- */

void nd_engine_cold_set_cache_size(nd_engine *e, uint64_t bytes_max, uint32_t used)
{
    e->colds->cold.cache.bytes_max = bytes_max;
    e->colds->used = used != 0;
}

uint64_t nd_engine_cold_fetch_requests(nd_engine *e, const uint8_t **p, uint64_t *n)
{
    colds *all = e->colds;
    if (!all->cold.wants.len)
        return 0;
    const nd_reply wants = all->cold.wants;
    all->cold.wants = all->given;
    all->cold.wants.len = 0;
    all->given = wants;
    *p = wants.buf;
    *n = wants.len;
    return all->number++;
}

int nd_engine_cold_fetched(nd_engine *e, const uint8_t *part, uint32_t n, uint64_t hash)
{
    const bool same = cold_part_checksum(part, n) == hash;
    if (same)
        cold_cache_put(&e->colds->cold.cache, part, n);
    return same;
}

void nd_engine_cold_resume(nd_engine *e, uint64_t number, const char *error)
{
    colds *all = e->colds;
    deferred_cmd *k = all->first, *next, *ready = NULL, **end = &ready;
    all->first = all->last = NULL; /* empty the queue first, because retried commands may join it again */
    for (; k; k = next) {
        next = k->next;
        k->next = NULL;
        if (k->until != number) {
            enqueue_command(all, k, k->until);
            continue;
        }
        *end = k;
        end = &k->next;
    }
    for (k = ready; k && !e->fatal; k = next) {
        next = k->next;
        if (!*error) {
            deferred_resubmit_command(e, k);
            continue;
        }
        if (!deferred_is_past_deadline(e, k))
            deliver_error(e, &k->req.to, error);
        deferred_drop(e, k);
    }
}

/* ---- finding samples to move to object storage ---- */

typedef struct series_keys {
    bytes keys; /* {u32 length, key} */
} series_keys;

static void collect_series_key(void *ctx, const nd_arg *key, const nd_row *row)
{
    series_keys *k = ctx;
    if (!cmd_is_series(row->type))
        return;
    uint8_t *p = bytes_reserve(&k->keys, 4 + (size_t)key->len);
    put32(p, key->len);
    memcpy(p + 4, key->ptr, key->len);
    k->keys.len += 4 + key->len;
}

typedef void series_fn_of(nd_cmd *c, const nd_arg *key, int64_t after_ms, nd_reply *to);

static void add_parts_to_archive(nd_cmd *c, const nd_arg *key, int64_t after_ms, nd_reply *to)
{
    series_parts_to_archive(c, key, after_ms, DUE_BYTES, to);
}

static void add_archive_object_names(nd_cmd *c, const nd_arg *key, int64_t after_ms, nd_reply *to)
{
    series_list_objects(c, key, to);
}

/* Scans up to SCAN_ROWS rows from *cursor and calls fn for each time series. If fn's output reaches bytes_max, returns
 * 1 and leaves the cursor unchanged, so that the same rows are scanned again. */
static int scan_series(nd_engine *e, uint32_t vshard, uint64_t *cursor, int64_t after_ms, series_fn_of *fn,
                       size_t bytes_max)
{
    const entry_time when = time_for_read(e);
    nd_reply *to = &e->colds->found;
    series_keys k = {0};
    uint64_t next = *cursor;
    to->len = 0;
    const int looked = nd_store_scan(e->store, vshard, &next, SCAN_ROWS, when.now_ms, collect_series_key, &k);
    store_failed(e, looked);
    for (size_t at = 0; at < k.keys.len && to->len < bytes_max && !e->fatal;) {
        const nd_arg key = {k.keys.p + at + 4, get32(k.keys.p + at)};
        nd_cmd c = {.store = e->store,
                    .tab = e->tab,
                    .vshard = vshard,
                    .stamp = when.stamp,
                    .now_ms = when.now_ms,
                    .reply = &e->reply};
        fn(&c, &key, after_ms, to);
        store_failed(e, c.fatal);
        at += 4 + key.len;
    }
    free(k.keys.p);
    if (to->len < bytes_max)
        *cursor = next;
    return e->fatal ? e->fatal : nd_store_is_damaged(e->store, vshard) ? ND_STORE_DAMAGED : to->len >= bytes_max;
}

static int return_scan_output(const nd_engine *e, int rc, const uint8_t **p, uint64_t *n)
{
    *p = e->colds->found.buf;
    *n = e->colds->found.len;
    return rc;
}

int nd_engine_cold_parts_to_archive(nd_engine *e, uint32_t vshard, uint64_t *cursor, int64_t after_ms,
                                    const uint8_t **p, uint64_t *n)
{
    e->colds->found.len = 0;
    if (nd_store_count(e->store, vshard) == 0 || !may_propose_deletes(e, vshard)) {
        *cursor = 0;
        return return_scan_output(e, 0, p, n);
    }
    return return_scan_output(e, scan_series(e, vshard, cursor, after_ms, add_parts_to_archive, DUE_BYTES), p, n);
}

int nd_engine_cold_list_objects(nd_engine *e, uint32_t vshard, uint64_t *cursor, const uint8_t **p, uint64_t *n)
{
    e->colds->found.len = 0;
    if (!may_propose_deletes(e, vshard))
        return return_scan_output(e, -EAGAIN, p, n);
    return return_scan_output(e, scan_series(e, vshard, cursor, 0, add_archive_object_names, SIZE_MAX), p, n);
}
