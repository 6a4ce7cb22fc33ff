/* staged.c: see staged.h. */
#include "store/staged.h"

#include "store/tree.h"

#define STAGING_FLAG_AT 3
#define STAGING_TYPE ND_TYPE_LIST /* any type that may own pages would do */
#define STAGED_ORIGIN 0x20000000u /* keeps the names of staged pages apart from those that other commands choose */

bool nd_row_is_paged(const nd_row *row)
{
    return row->type >= ND_TYPE_HASH && row->type != ND_TYPE_JSON && row->type != ND_TYPE_GRAPH &&
           row->len == OWNER_BYTES && row->val[0] == ND_OWNER;
}

bool nd_row_is_staging(const nd_row *row) { return nd_row_is_paged(row) && row->val[STAGING_FLAG_AT]; }

void nd_pages_open(nd_coll *h, nd_store *s, uint32_t vshard, const uint8_t *row)
{
    *h = (nd_coll){.store = s, .vshard = vshard, .exists = true, .paged = true};
    root_row_decode(h, row);
}

uint32_t nd_pages_encode_root_row(const nd_coll *h, uint8_t row[ND_OWNER_BYTES_MAX])
{
    root_row_encode(h, row);
    return OWNER_BYTES;
}

int nd_pages_get(const nd_coll *h, uint64_t page, nd_row *out)
{
    uint8_t room[PAGE_NAME_BYTES];
    const nd_arg name = page_name(h, page, room);
    return nd_store_find(h->store, h->vshard, ND_TYPE_PAGE, &name, &(nd_spot){0}, out);
}

uint64_t nd_branch_child(const uint8_t *branch, uint32_t *at)
{
    const nd_entry entry = entry_get(branch + *at);
    *at += entry.size;
    return entry.page;
}

void nd_branch_set_child(uint8_t *branch, uint32_t at, uint64_t page) { memcpy(branch + at, &page, 6); }

/* ---- staging rows ---- */

int nd_staged_open(nd_coll *h, nd_store *s, uint32_t vshard, const nd_arg *name, nd_origin origin)
{
    nd_row row;
    const int found = nd_store_find(s, vshard, STAGING_TYPE, name, &(nd_spot){0}, &row);
    origin.number |= STAGED_ORIGIN;
    *h = (nd_coll){.store = s, .vshard = vshard, .pages = origin, .next = 1, .height = {1}};
    if (found == 1 && nd_row_is_staging(&row))
        nd_pages_open(h, s, vshard, row.val);
    h->key = *name;
    return found < 0 ? found : h->exists;
}

int nd_staged_add(nd_coll *h, const nd_arg *page)
{
    uint8_t room[PAGE_NAME_BYTES];
    const int taken = nd_pages_get(h, h->next, &(nd_row){0});
    if (taken)
        return taken < 0 ? taken : -EEXIST;
    const nd_arg name = page_name(h, h->next++, room);
    return nd_store_page_put(h->store, h->vshard, &name, page->ptr, page->len);
}

static void encode_staging_row(const nd_coll *h, uint8_t row[OWNER_BYTES])
{
    root_row_encode(h, row);
    row[STAGING_FLAG_AT] = 1;
}

/* Changes the row in place, because replacing it would orphan its pages. */
static int overwrite_staging_row(nd_coll *h, const uint8_t row[OWNER_BYTES])
{
    uint8_t *p;
    const int rc =
        nd_store_splice(h->store, h->vshard, STAGING_TYPE, &h->key, &h->spot, 0, OWNER_BYTES, OWNER_BYTES, &p);
    if (rc < 0)
        return rc;
    memcpy(p, row, OWNER_BYTES);
    nd_store_edit_end(h->store);
    return 0;
}

int nd_staged_save(nd_coll *h, int64_t expire_ms)
{
    uint8_t row[OWNER_BYTES];
    encode_staging_row(h, row);
    if (!h->exists)
        return nd_store_put(h->store, h->vshard, &h->key, STAGING_TYPE, row, OWNER_BYTES, expire_ms);
    const int rc = overwrite_staging_row(h, row);
    return rc < 0 ? rc : nd_store_set_expire(h->store, h->vshard, &h->key, expire_ms);
}

static int install_page(const nd_coll *h, const nd_arg *key, const nd_row *value)
{
    nd_row page;
    int rc = nd_pages_get(h, 1, &page);
    if (rc <= 0)
        return rc < 0 ? rc : -EIO;
    uint8_t *copy = malloc((size_t)page.len + 1); /* the put may evict the page */
    ND_ASSERT(copy);
    memcpy(copy, page.val, page.len);
    rc = nd_store_put(h->store, h->vshard, key, value->type, copy, page.len, value->expire_ms);
    free(copy);
    return rc;
}

static int install_trees(nd_coll *h, const nd_arg *key, const nd_row *value)
{
    nd_coll trees;
    uint8_t row[OWNER_BYTES];
    nd_pages_open(&trees, h->store, h->vshard, value->val);
    trees.pages.stamp = h->pages.stamp;
    trees.pages.number = h->pages.number;
    trees.next = h->next;
    root_row_encode(&trees, row);
    const int rc = nd_store_put(h->store, h->vshard, key, value->type, row, OWNER_BYTES, value->expire_ms);
    return rc < 0 ? rc
                  : overwrite_staging_row(h, (const uint8_t[OWNER_BYTES]){0}); /* the staging row gives up its pages */
}

int nd_staged_install(nd_coll *h, const nd_arg *key, const nd_row *value)
{
    const int rc = value->len ? install_trees(h, key, value) : install_page(h, key, value);
    return rc < 0 ? rc : nd_store_del(h->store, h->vshard, &h->key);
}

int nd_staged_free(nd_store *s, uint32_t vshard, const uint8_t *row, uint32_t pages_max)
{
    nd_coll h;
    uint8_t room[PAGE_NAME_BYTES], rest[OWNER_BYTES];
    int rc = 0;
    nd_pages_open(&h, s, vshard, row);
    for (; h.next > 1 && pages_max > 0 && rc >= 0; pages_max--) {
        const nd_arg name = page_name(&h, --h.next, room);
        rc = nd_store_page_del(s, vshard, &name);
    }
    encode_staging_row(&h, rest);
    if (rc >= 0)
        rc = nd_store_update_newest_orphan(s, vshard, rest, h.next > 1 ? OWNER_BYTES : 0);
    return rc < 0 ? rc : 0;
}
