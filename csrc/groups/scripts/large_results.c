/* large_results.c: see large_results.h. */
#include "groups/scripts/large_results.h"

#include "base/slot.h"
#include "commands/cmd_staging.h"
#include "groups/txn/batch_members.h"
#include "groups/txn/coordinator_state.h"
#include "groups/txn/transfer.h"
#include "store/pages.h"

#define LOGGED_BYTES_MAX (8u << 20) /* most bytes of values in one commit record; further values are staged */
#define ATTEMPTS_MAX 4

typedef struct result {
    bytes key;
    transfer *transfer;
} result;

struct large_results {
    result *v;
    uint32_t n;
    uint32_t attempts;
    bool measures; /* a value that cannot be staged is being fetched, although its estimate exceeds a commit record */
    char refusal[WORKSPACE_ERROR_BYTES]; /* why a transfer has failed, or "" */
};

typedef struct value { /* a key's final value in the key cache */
    nd_row row;
    uint64_t size;     /* without the absent pages */
    uint64_t estimate; /* with them; it can be far too high */
    bool lacks_pages;
    const nd_arg *source; /* the key that has the absent pages, or NULL */
} value;

void nd_engine_set_staging_threshold(nd_engine *e, uint32_t size) { e->coordinator->stage_bytes = size; }

static int add_page_to_value_size(void *ctx, const nd_page_id *id, const nd_row *row)
{
    value *v = ctx;
    (void)id;
    v->size += row ? row->len : 0;
    v->lacks_pages |= !row;
    return row != NULL;
}

static value measure_value(nd_engine *e, const key_copy *key)
{
    const workspace *w = &e->coordinator->key_cache.workspace;
    value v = {0};
    nd_coll h;
    if (nd_store_get(w->store, ND_VSHARD_PRIVATE, &key->name, w->now_ms, false, &v.row) != 1)
        return v;
    v.size = v.row.len;
    if (!nd_coll_open_paged(&h, w->store, ND_VSHARD_PRIVATE, &key->name, &e->fatal))
        return v;
    nd_store_set_page_hook(w->store, add_page_to_value_size, &v);
    nd_coll_visit(&h);
    nd_store_set_page_hook(w->store, NULL, NULL);
    if (v.lacks_pages) {
        const partial *copy = w->partials.v[h.pages.number];
        v.source = &copy->key;
        v.estimate = copy->estimate;
    }
    return v;
}

static void drop_transfers(nd_engine *e, large_results *r)
{
    for (uint32_t i = 0; i < r->n; i++) {
        if (r->v[i].transfer)
            transfer_free(e, r->v[i].transfer);
        free(r->v[i].key.p);
    }
    free(r->v);
    r->v = NULL;
    r->n = 0;
}

static const transfer *find_transfer_in_state(const large_results *r, enum transfer_state state)
{
    for (uint32_t i = 0; r && i < r->n; i++)
        if (transfer_state(r->v[i].transfer) == state)
            return r->v[i].transfer;
    return NULL;
}

static bool check_for_refusal(large_results *r)
{
    const transfer *failed = find_transfer_in_state(r, TRANSFER_FAILED);
    if (failed)
        snprintf(r->refusal, sizeof r->refusal, "%s", transfer_error(failed));
    return r && r->refusal[0];
}

bool large_results_must_stage(nd_engine *e, const dist_txn *s, const key_copy *key, size_t *logged)
{
    large_results *r = s->batch->first->large;
    const value v = measure_value(e, key);
    uint64_t size = v.estimate > v.size ? v.estimate : v.size;
    bool staged = size > e->coordinator->stage_bytes || (size > INSTALL_BYTES && *logged + size > LOGGED_BYTES_MAX);
    if (check_for_refusal(r)) { /* a worker above maxmemory refuses staging, but not a commit record */
        r->measures |= *logged + size > TXN_BYTES_MAX;
        size = v.size;
        staged = *logged + size > TXN_BYTES_MAX;
    }
    *logged += staged ? 0 : size;
    return staged;
}

const char *large_results_refusal(const large_results *r, uint64_t fetched)
{
    return r && r->measures && fetched > 2ull * TXN_BYTES_MAX ? r->refusal : NULL;
}

static void record_key_transfer(large_results *r, const key_copy *key, transfer *t)
{
    r->v = realloc(r->v, (r->n + 1) * sizeof *r->v);
    ND_ASSERT(r->v);
    r->v[r->n] = (result){.transfer = t};
    bytes_add(&r->v[r->n++].key, key->name.ptr, key->name.len);
}

/* Takes one of the `earlier` transfers if it has staged the key's value, and otherwise starts one. */
static transfer *reuse_or_start_transfer(nd_engine *e, large_results *earlier, const key_copy *key)
{
    nd_store *scratch = e->coordinator->key_cache.workspace.store;
    const value v = measure_value(e, key);
    for (uint32_t i = 0; i < earlier->n && v.source; i++) {
        transfer *t = earlier->v[i].transfer;
        if (t && transfer_reuse_if_same_value(e, t, key->vshard, scratch, &v.row, v.source)) {
            earlier->v[i].transfer = NULL;
            return t;
        }
    }
    return transfer_start_from_value(e, key->vshard, scratch, &v.row, v.source);
}

static enum large_step fail_staging(dist_txn *s, const char *error)
{
    snprintf(s->error, sizeof s->error, "%s", error);
    return LARGE_FAILS;
}

enum large_step large_results_begin_transfers(nd_engine *e, dist_txn *s, const list *keys)
{
    const key_copy *copies = e->coordinator->key_cache.v;
    batch_member *m = s->batch->first;
    if (s->batch->n > 1) /* the members of a failed batch start again, each alone */
        return fail_staging(s, e->texts[ND_TEXT_TRYAGAIN]);
    large_results *r = m->large = m->large ? m->large : calloc(1, sizeof *r);
    ND_ASSERT(r);
    m->alone = true;
    if (check_for_refusal(r) || ++r->attempts > ATTEMPTS_MAX)
        return fail_staging(s, r->refusal[0] ? r->refusal : e->texts[ND_TEXT_TRYAGAIN]);
    for (uint32_t i = 0; i < keys->n && r->attempts == 1; i++) {
        const key_copy *key = &copies[keys->v[i]];
        const nd_arg *source = measure_value(e, key).source;
        if (source)
            record_key_transfer(r, key, transfer_start_from_key(e, key->vshard, source));
    }
    if (r->attempts == 1 && r->n)
        return LARGE_REPEATS;
    large_results earlier = *r;
    r->v = NULL;
    r->n = 0;
    for (uint32_t i = 0; i < keys->n; i++)
        record_key_transfer(r, &copies[keys->v[i]], reuse_or_start_transfer(e, &earlier, &copies[keys->v[i]]));
    drop_transfers(e, &earlier);
    return LARGE_STAGES;
}

enum large_step large_results_finish_staging(nd_engine *e, dist_txn *s)
{
    large_results *r = s->batch->first->large;
    if (check_for_refusal(r) || find_transfer_in_state(r, TRANSFER_OUTDATED)) {
        drop_transfers(e, r);
        return LARGE_REPEATS;
    }
    if (large_results_are_staging(r))
        return LARGE_STAGES;
    const uint16_t *places = participant_index_table(e, s);
    for (uint32_t i = 0; i < r->n; i++) {
        const nd_arg key = bytes_view(&r->v[i].key);
        transfer_append_install_command(e, r->v[i].transfer, &key,
                                        &s->parts[places[nd_vshard_of_key(&key)] - 1u].commands);
    }
    drop_transfers(e, r);
    return LARGE_COMMITS;
}

bool large_results_are_staging(const large_results *r) { return find_transfer_in_state(r, TRANSFER_RUNNING) != NULL; }

void large_results_free(nd_engine *e, large_results *r)
{
    if (r)
        drop_transfers(e, r);
    free(r);
}
