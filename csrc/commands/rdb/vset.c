/* vset.c: see vset.h. The module id is followed by two strings for each member: its name and its value
 * (vset/vset.h). */
#include "commands/rdb/vset.h"

#include <errno.h>

#include "commands/bag.h"
#include "commands/rdb/reader.h"
#include "commands/vset/vset.h"

#define MODULE nd_rdb_module_id("nd-vector", 1)

void rdb_vset_write(nd_reply *to, nd_coll *h, uint64_t bytes_max)
{
    nd_walker w;
    nd_elem e;
    nd_rdb_put_length(to, MODULE);
    nd_walker_begin(&w, h, ND_TREE_MAIN, 0, nd_coll_count(h), false);
    while (to->len < bytes_max && nd_walker_next(&w, &e)) {
        nd_rdb_put_length(to, RDB_PART_STRING);
        nd_rdb_put_string(to, e.key.ptr, e.key.len);
        nd_rdb_put_length(to, RDB_PART_STRING);
        nd_rdb_put_string(to, e.val.ptr, e.val.len);
    }
    nd_walker_end(&w);
    nd_rdb_put_length(to, RDB_PART_END);
}

bool rdb_is_vset(const uint8_t *p, uint64_t n)
{
    reader r = {.p = p, .end = p + n};
    return reader_next_length(&r) == MODULE;
}

typedef struct members {
    nd_elem *v; /* each element owns its bytes */
    uint64_t n, cap;
} members;

static void members_free(members *m)
{
    for (uint64_t i = 0; i < m->n; i++) {
        reader_free_string(&m->v[i].key);
        reader_free_string(&m->v[i].val);
    }
    free(m->v);
}

static members read_members(reader *r)
{
    members m = {0};
    vset_form form = {0};
    uint64_t bytes = 0; /* compressed strings may expand greatly */
    bag names = {0};
    bool added = true;
    r->bad |= reader_next_length(r) != MODULE;
    while (!r->bad && reader_next_length(r) == RDB_PART_STRING) {
        if (m.n == m.cap) {
            m.cap = m.cap * 2 + 16;
            m.v = realloc(m.v, m.cap * sizeof *m.v);
            ND_ASSERT(m.v);
        }
        nd_elem *e = &m.v[m.n++];
        *e = (nd_elem){.key = reader_next_string(r)};
        r->bad |= reader_next_length(r) != RDB_PART_STRING;
        e->val = reader_next_string(r);
        if (m.n == 1 && e->val.len >= sizeof form)
            memcpy(&form, e->val.ptr, sizeof form);
        bytes += (uint64_t)e->key.len + e->val.len;
        r->bad |= bytes > ND_ENTRY_BYTES_MAX || e->val.len > ND_VALUE_BYTES_MAX || !vset_is_valid_value(&e->val, &form);
        if (!r->bad)
            bag_add(&names, &e->key, &added);
        r->bad |= !added;
    }
    r->bad |= m.n == 0;
    bag_free(&names);
    return m;
}

int64_t rdb_vset_measure(const uint8_t *p, uint64_t n)
{
    reader r = {.p = p, .end = p + n};
    members m = read_members(&r);
    members_free(&m);
    return r.bad ? -EBADMSG : r.p - p;
}

void rdb_vset_store(nd_cmd *c, uint32_t key, const uint8_t *p, uint64_t n)
{
    reader r = {.p = p, .end = p + n};
    members m = read_members(&r);
    nd_coll to = cmd_coll_new(c, key, ND_TYPE_VECTORS);
    nd_coll_build(&to, m.v, m.n);
    members_free(&m);
}
