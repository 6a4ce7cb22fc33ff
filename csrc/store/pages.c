/* pages.c: see pages.h. */
#include "store/pages.h"

#include "base/long_work.h"
#include "store/store_impl.h"
#include "store/tree.h"

static nd_arg encode_page_name(const nd_page_id *id, uint8_t name[PAGE_NAME_BYTES])
{
    const nd_coll h = {.pages = {.stamp = id->stamp, .number = id->number}};
    return page_name(&h, id->page, name);
}

void nd_store_set_page_hook(nd_store *s, nd_page_hook hook, void *ctx)
{
    s->page_hook = hook;
    s->page_hook_ctx = ctx;
    s->skips_misses = false;
}

void nd_store_ignore_missing_pages(nd_store *s) { s->skips_misses = true; }

void nd_coll_ignore_missing_page(nd_coll *h)
{
    if (*h->fatal == ND_STORE_DEFERRED && h->store->skips_misses)
        *h->fatal = 0;
}

int nd_page_call_hook(nd_store *s, uint32_t vshard, const nd_arg *name, int found, nd_row *out)
{
    nd_page_id id = {0};
    nd_long_work_report_progress();
    if (name->len != PAGE_NAME_BYTES)
        return found;
    memcpy(&id.stamp, name->ptr, 8);
    memcpy(&id.number, name->ptr + 8, 4);
    memcpy(&id.page, name->ptr + 12, 6);
    const int rc = s->page_hook(s->page_hook_ctx, &id, found ? out : NULL);
    return rc == ND_PAGE_LOADED ? nd_page_get(s, vshard, &id, out) : rc;
}

int nd_page_get(nd_store *s, uint32_t vshard, const nd_page_id *id, nd_row *out)
{
    uint8_t name[PAGE_NAME_BYTES];
    const nd_arg key = encode_page_name(id, name);
    const nd_page_hook hook = s->page_hook;
    nd_spot spot = {0};
    s->page_hook = NULL;
    const int found = nd_store_find(s, vshard, ND_TYPE_PAGE, &key, &spot, out);
    s->page_hook = hook;
    return found;
}

int nd_page_find(nd_store *s, const nd_page_id *id, nd_row *out)
{
    uint8_t name[PAGE_NAME_BYTES];
    const nd_arg key = encode_page_name(id, name);
    return nd_store_find(s, ND_VSHARD_PRIVATE, ND_TYPE_PAGE, &key, &(nd_spot){0}, out);
}

int nd_page_load(nd_store *s, const nd_page_id *id, const nd_arg *bytes)
{
    uint8_t name[PAGE_NAME_BYTES];
    nd_disk_row row = {.key = encode_page_name(id, name), .val = bytes->ptr, .len = bytes->len, .type = ND_TYPE_PAGE};
    row.hash = nd_key_table_hash(s, &row.key);
    return nd_row_put_raw(s, nd_vshard_state(s, ND_VSHARD_PRIVATE), &row);
}

int nd_page_put(nd_store *s, const nd_page_id *id, const nd_arg *bytes)
{
    uint8_t name[PAGE_NAME_BYTES];
    const nd_arg key = encode_page_name(id, name);
    return nd_store_page_put(s, ND_VSHARD_PRIVATE, &key, bytes->ptr, bytes->len);
}

int nd_page_unload(nd_store *s, const nd_page_id *id)
{
    uint8_t name[PAGE_NAME_BYTES];
    const nd_arg key = encode_page_name(id, name);
    return nd_store_page_del(s, ND_VSHARD_PRIVATE, &key);
}

bool nd_coll_open_paged(nd_coll *h, nd_store *s, uint32_t vshard, const nd_arg *key, int *fatal)
{
    nd_row row;
    const int found = nd_store_get_header(s, vshard, key, INT64_MIN, false, &row);
    if (found < 0 && !*fatal)
        *fatal = found;
    if (found != 1 || nd_store_locate_row(s, vshard, key, nd_key_table_hash(s, key)) != ND_ROW_PAGED)
        return false;
    return nd_coll_open(h, s, vshard, key, row.type, INT64_MIN, (nd_origin){0}, fatal) == 1;
}

int nd_coll_import_root_row(nd_store *s, const nd_arg *key, const nd_row *row, const nd_page_id *origin)
{
    uint8_t val[OWNER_BYTES];
    nd_coll h = {0};
    if (row->len != OWNER_BYTES)
        return -EBADMSG;
    root_row_decode(&h, row->val);
    h.pages.stamp = origin->stamp;
    h.pages.number = origin->number;
    root_row_encode(&h, val);
    return nd_store_put(s, ND_VSHARD_PRIVATE, key, row->type, val, OWNER_BYTES, row->expire_ms);
}

void nd_coll_visit(const nd_coll *h)
{
    for (uint8_t tree = 0; tree < 2; tree++)
        nd_coll_read_ahead(h, tree, 0, UINT64_MAX, false, UINT32_MAX);
}

void nd_coll_visit_outer_leaves(const nd_coll *h, uint32_t leaves)
{
    for (uint8_t tree = 0; tree < 2; tree++) {
        const uint32_t n = tree_ordering(h->type, tree) == ND_HASHED ? 0 : leaves; /* with 0, only the root is read */
        nd_coll_read_ahead(h, tree, 0, UINT64_MAX, false, n);
        nd_coll_read_ahead(h, tree, 0, UINT64_MAX, true, n);
    }
}

void nd_coll_clone(nd_coll *h, const nd_arg *to)
{
    if (*h->fatal) /* the collection was not opened */
        return;
    const nd_page_hook hook = h->store->page_hook;
    nd_coll from = *h;
    if (h->vshard == ND_VSHARD_PRIVATE && h->paged && h->pages.stamp >= ND_PARTIAL_STAMP) {
        (void)nd_coll_count(h); /* the hook stops the command if the pages may not be read */
        from.origin =
            (nd_origin){.stamp = (h->pages.stamp & ~ND_CLONE_BITS) | (h->origin.number + 1ull) << ND_CLONE_SHIFT,
                        .number = h->pages.number};
        h->store->page_hook = NULL;
    }
    nd_coll_copy(&from, to);
    h->store->page_hook = hook;
}
