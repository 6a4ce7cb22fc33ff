/* sparse.c: see sparse.h. */
#include "store/sparse.h"

#include "store/fetch.h"
#include "store/store_impl.h"

#define PAGE ND_SPARSE_PAGE_BYTES

typedef struct sparse_value {
    uint64_t type; /* in the high half, because a row that begins with ND_OWNER is a collection's */
    uint64_t stamp;
    uint32_t number, len;
} sparse_value;

static sparse_value decode_value(const uint8_t *bytes)
{
    sparse_value v;
    memcpy(&v, bytes, sizeof v);
    v.type >>= 32;
    return v;
}

static nd_rec *find_record(nd_store *s, const nd_arg *key)
{
    nd_pos pos;
    const bool found =
        nd_table_find(&nd_vshard_state(s, ND_VSHARD_PRIVATE)->keys.table, nd_key_table_hash(s, key), key, &pos);
    ND_ASSERT(found);
    return pos.rec;
}

bool nd_sparse_page_of(const nd_row *value, uint64_t number, nd_row *page)
{
    if (number >= nd_sparse_page_count(value->len))
        return false;
    const uint32_t at = (uint32_t)number * PAGE, left = value->len - at;
    *page = (nd_row){.val = value->val + at, .len = left < PAGE ? left : PAGE};
    return true;
}

int nd_sparse_put(nd_store *s, const nd_arg *key, const nd_row *header, const nd_page_id *origin)
{
    const sparse_value v = {(uint64_t)header->type << 32, origin->stamp, origin->number, header->len};
    return nd_store_put(s, ND_VSHARD_PRIVATE, key, ND_TYPE_SPARSE, (const uint8_t *)&v, sizeof v, header->expire_ms);
}

void nd_sparse_describe(nd_row *row)
{
    const sparse_value v = decode_value(row->val);
    row->type = (uint8_t)v.type;
    row->len = v.len;
    row->val = NULL;
}

/* Copies the pages with the bytes [lo, hi) to their positions in the store's buffer. Returns false if one is absent. */
static bool fill_buffer(nd_store *s, const sparse_value *v, uint32_t lo, uint32_t hi)
{
    nd_sparse_buffer *b = &s->sparse;
    bool complete = true;
    if (b->cap < v->len + PAGE) {
        free(b->p);
        b->cap = 2 * (v->len + PAGE);
        b->p = malloc(b->cap);
        ND_ASSERT(b->p);
    }
    b->first = (nd_page_id){v->stamp, v->number, lo / PAGE};
    b->end = lo < hi ? nd_sparse_page_count(hi) : 0;
    for (nd_page_id id = b->first; id.page < b->end; id.page++) {
        nd_row page;
        const int found = nd_page_find(s, &id, &page);
        uint8_t *to = memset(b->p + id.page * PAGE, 0, PAGE);
        if (found == 1)
            memcpy(to, page.val, page.len < PAGE ? page.len : PAGE);
        complete &= found >= 0;
    }
    return complete;
}

void nd_store_load_range(nd_store *s, const nd_arg *key, uint32_t lo, uint32_t hi, nd_row *row)
{
    const sparse_value v = decode_value(nd_rec_val(find_record(s, key)));
    (void)fill_buffer(s, &v, lo, hi < v.len ? hi : v.len);
    row->val = s->sparse.p;
}

int nd_sparse_load_whole(nd_store *s, const nd_arg *key, nd_row *row)
{
    if (!s->page_hook)
        return 1;
    const sparse_value v = decode_value(row->val);
    if (!fill_buffer(s, &v, 0, v.len))
        return s->skips_misses ? 0 : ND_STORE_DEFERRED;
    nd_vs *vs = nd_vshard_state(s, ND_VSHARD_PRIVATE);
    const nd_disk_row whole = {nd_key_table_hash(s, key), *key, s->sparse.p, v.len, (uint8_t)v.type, row->expire_ms};
    const uint64_t hash = vs->hash;
    if (s->trial.on)
        nd_undo_save_row(s, vs, whole.type, key, whole.hash, find_record(s, key));
    const int rc = nd_row_put_raw(s, vs, &whole);
    vs->hash = hash; /* keyspace events take another hash for a change */
    nd_row_from_record(s, find_record(s, key), row);
    return rc < 0 ? rc : 1;
}

int nd_sparse_edit_begin(nd_store *s, const nd_arg *key, uint32_t lo, uint32_t hi, uint32_t len_new, uint8_t **p)
{
    const nd_rec *r = find_record(s, key);
    sparse_value v = decode_value(nd_rec_val(r));
    const nd_row header = {.len = len_new, .type = (uint8_t)v.type, .expire_ms = nd_rec_expiry_ms(r)};
    v.len = len_new;
    if (!fill_buffer(s, &v, lo, hi))
        s->sparse.end = 0; /* the run is void, and the pages stay absent */
    *p = s->sparse.p;
    return nd_sparse_put(s, key, &header, &s->sparse.first);
}

void nd_sparse_edit_end(nd_store *s)
{
    ND_ASSERT(s->sparse.p);
    for (nd_page_id id = s->sparse.first; id.page < s->sparse.end; id.page++) {
        const int rc = nd_page_put(s, &id, &(nd_arg){s->sparse.p + id.page * PAGE, PAGE});
        ND_ASSERT(rc >= 0);
    }
}
