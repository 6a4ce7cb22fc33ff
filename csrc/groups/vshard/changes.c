/* changes.c: see changes.h. */
#include "groups/vshard/changes.h"

#include "channels/remote_changes.h"
#include "channels/tracking.h"
#include "clients/databases.h"
#include "commands/cmd_node.h"
#include "commands/series/rules.h"
#include "groups/engines/feed.h"
#include "groups/rows/watch.h"
#include "groups/engines/vector_sets.h"
#include "groups/vshard/key_journal.h"
#include "store/pages.h"
#include "store/rowhash.h"
#include "waiting/blocking.h"

#include <string.h>

bool changes_are_tracked(const nd_engine *e)
{
    return e->watched->n != 0 || blocking_has_waiters(e->blocking) || tracking_is_active(e->tracking) ||
           remote_changes_has_subscribers(e) || feed_is_active(e) || e->vector_sets->n != 0 || e->key_journals;
}

void key_changed(nd_engine *e, uint32_t vshard, const nd_arg *key, change how)
{
    feed_on_key_change(e, vshard, key);
    vector_sets_key_changed(e, vshard, key);
    key_journals_on_key_change(e, key);
    /* Expiry is not reported to WATCH: a transaction itself notices that a watched key is gone, and deleting a key that
     * had already expired when it was watched must not abort the transaction. */
    if (e->watched->n && how != CHANGE_EXPIRED)
        watch_on_key_change(e->watched, key);
    if (e->watched->prefix_lengths)
        watch_prefixes_changed(e->watched, vshard, key);
    blocking_on_key_change(e, key);
    if (tracking_is_active(e->tracking))
        tracking_on_key_change(e, key);
    if (remote_changes_has_subscribers(e))
        remote_changes_send_key(e, vshard, key);
}

static void tell_clients_of_vshard(nd_engine *e, uint32_t vshard, change how)
{
    e->all_indexed[vshard] = false;
    key_journals_free(e);
    blocking_on_all_keys_changed(e);
    remote_changes_mark_vshard(e, vshard, how == CHANGE_FLUSHED);
    if (how == CHANGE_FLUSHED)
        tracking_on_flushdb(e);
    else
        tracking_on_missed_changes(e);
}

void vshard_changed(nd_engine *e, uint32_t vshard, change how)
{
    feed_on_vshard_change(e, vshard);
    vector_sets_vshard_changed(e, vshard, how != CHANGE_FLUSHED);
    if (how == CHANGE_FLUSHED)
        watch_on_vshard_flush(e->watched, vshard);
    else
        watch_invalidate_vshard(e->watched, vshard);
    tell_clients_of_vshard(e, vshard, how);
}

/* Reports a step of a flush. Clients see a flush, but the tables that stay in the vShard are neither loaded again, nor
 * do their transactions conflict. */
static void report_flushed_keys(nd_engine *e, uint32_t vshard, const nd_arg *keys, uint32_t n)
{
    for (uint32_t i = 0; i < n; i++) {
        feed_on_key_change(e, vshard, &keys[i]);
        vector_sets_key_changed(e, vshard, &keys[i]);
        if (e->watched->prefix_lengths)
            watch_prefixes_changed(e->watched, vshard, &keys[i]);
    }
    tell_clients_of_vshard(e, vshard, CHANGE_FLUSHED);
}

/* Returns the hash of a key's row, or 0 if there is none. For a large collection, the hash covers the element count but
 * not the elements, which are stored in separate pages. */
static uint64_t hash_of_row(nd_engine *e, uint32_t vshard, const nd_arg *key, int64_t now_ms)
{
    nd_row row;
    int found = nd_store_get(e->store, vshard, key, now_ms, false, &row);
    store_failed(e, found);
    if (found != 1)
        return 0;
    const uint64_t hash = nd_rowhash(nd_rowhash_key(key->ptr, key->len), row.type, row.expire_ms, row.val, row.len);
    nd_coll h;
    int failure = 0; /* the command itself reports a store failure */
    return hash + (nd_coll_open_paged(&h, e->store, vshard, key, &failure) ? nd_coll_count(&h) : 0);
}

/* Hashes the rows of the first CHANGES_KEYS keys that the command may write, and returns their number. */
static uint32_t hashes_of_rows(nd_engine *e, const nd_cmdrow *inner, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                               int64_t now_ms, uint64_t rows[CHANGES_KEYS])
{
    uint32_t found = 0;
    for (uint32_t n = 0, k; found < CHANGES_KEYS && (k = nd_cmdrow_nth_key_index(inner, argv, argc, n)) != 0; n++)
        if (inner->key_access[n > 0] != ND_ACL_READ)
            rows[found++] = hash_of_row(e, vshard, &argv[k], now_ms);
    return found;
}

void changes_before_write(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                          int64_t now_ms, unchanged *before)
{
    uint32_t at;
    const nd_cmdrow *inner = nd_cmdtab_unwrap_once(e->tab, row, argv, argc, &at);
    before->count = nd_store_count(e->store, vshard);
    before->n = 0;
    const bool overwrites_all = inner->key_step > 1 || (inner->traits & ND_TRAIT_RENAMES); /* as MSET does */
    if (e->watched->n && !overwrites_all && inner->key_access[1] != ND_ACL_READ &&
        nd_cmdrow_nth_key_index(inner, argv + at, argc - at, 1))
        before->n = hashes_of_rows(e, inner, vshard, argv + at, argc - at, now_ms, before->rows);
}

/* Reports a write that clients are not told of, such as XREADGROUP. */
static void report_unwatched_write(nd_engine *e, const nd_arg *key)
{
    if (e->watched->n)
        record_unreported_write(e, key);
    key_journals_on_key_change(e, key);
}

typedef struct target {
    nd_engine *e;
    uint32_t vshard;
} target;

static void on_rule_target_changed(void *ctx, const nd_arg *key)
{
    const target *t = ctx;
    key_changed(t->e, t->vshard, key, CHANGE_WRITTEN);
}

void changes_report_write(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                          int64_t now_ms, const unchanged *before)
{
    uint32_t at, written = 0;
    uint64_t rows[CHANGES_KEYS] = {0};
    const nd_cmdrow *inner = nd_cmdtab_unwrap_once(e->tab, row, argv, argc, &at);
    change how = row == e->expire_row ? CHANGE_EXPIRED : CHANGE_WRITTEN;
    if (inner->fn == cmd_nd_dropkeys)
        report_flushed_keys(e, vshard, argv + 1, argc - 1);
    else if ((!nd_cmdrow_has_keys(inner) || inner == e->empty_row) && nd_store_count(e->store, vshard) < before->count)
        vshard_changed(e, vshard, CHANGE_FLUSHED);
    if (before->n)
        hashes_of_rows(e, inner, vshard, argv + at, argc - at, now_ms, rows);
    /* Normally only keys whose row hash changed are reported. If no hash changed, the write touched only the separately
     * stored elements of a large collection (LMOVE from a long list to itself), so all its keys are reported.
     * The same goes for time series, whose new samples and rules need not add an element. */
    const bool of_series = inner->traits & ND_TRAIT_SERIES;
    const bool tells_rows = before->n && !of_series && memcmp(rows, before->rows, before->n * sizeof *rows) != 0;
    for (uint32_t n = 0, k; (k = nd_cmdrow_nth_key_index(inner, argv + at, argc - at, n)) != 0; n++) {
        const bool counts = inner->key_access[n > 0] != ND_ACL_READ && inner != e->empty_row;
        if (counts && (!tells_rows || written >= before->n || rows[written] != before->rows[written]))
            key_changed(e, vshard, &argv[at + k], how);
        else if (nd_cmdrow_writes_key(inner, n))
            report_unwatched_write(e, &argv[at + k]);
        if (counts && of_series) /* downsampling rules also write to other time series */
            series_for_each_rule_target(e->store, vshard, &argv[at + k], now_ms, on_rule_target_changed,
                                        &(target){e, vshard});
        written += counts;
    }
    vector_sets_on_write_command(e, inner, vshard, argv + at, argc - at);
    nd_arg to;
    if (databases_find_destination(inner, argv + at, argc - at, &to))
        key_changed(e, vshard, &to, how);
}

void changes_report_equal_write(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    uint32_t at;
    const nd_cmdrow *inner = nd_cmdtab_unwrap_once(e->tab, row, argv, argc, &at);
    for (uint32_t n = 0, k; (k = nd_cmdrow_nth_key_index(inner, argv + at, argc - at, n)) != 0; n++)
        if (inner->key_access[n > 0] != ND_ACL_READ && inner != e->empty_row)
            watch_on_key_change(e->watched, &argv[at + k]);
}
