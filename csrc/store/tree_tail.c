/* tree_tail.c: see tree_tail.h. */
#include "store/tree_tail.h"

#include "store/lmdb_impl.h"

struct nd_tree_tail { /* a list of rows in key order */
    nd_tree_tail *next;
    size_t key_bytes, value_bytes;
    uint8_t data[]; /* LMDB's key, followed by its value */
};

static void free_tail(nd_tree_tail *tail)
{
    while (tail) {
        nd_tree_tail *next = tail->next;
        free(tail);
        tail = next;
    }
}

/* Returns copies of all rows after the slice, or NULL if there are none or they cannot all be copied. */
static nd_tree_tail *copy_tail(const nd_lmdb *io, MDB_cursor *cursor, uint32_t slice, uint64_t bytes_max)
{
    nd_tree_tail *tail = NULL;
    for (;;) {
        nd_found at;
        nd_disk_row row;
        const int found = nd_lmdb_move_cursor(io, cursor, tail ? MDB_PREV : MDB_LAST, 0, &at, &row);
        if (found == 0 || (found == 1 && at.slice <= slice))
            return tail;
        if (found < 0 || at.k.mv_size + at.v.mv_size > bytes_max || nd_lmdb_value_verify(&at, &row) < 0)
            break;
        nd_tree_tail *copy = malloc(sizeof *copy + at.k.mv_size + at.v.mv_size);
        if (!copy)
            break;
        *copy = (nd_tree_tail){.next = tail, .key_bytes = at.k.mv_size, .value_bytes = at.v.mv_size};
        memcpy(copy->data, at.k.mv_data, copy->key_bytes);
        memcpy(copy->data + copy->key_bytes, at.v.mv_data, copy->value_bytes);
        bytes_max -= copy->key_bytes + copy->value_bytes;
        tail = copy;
    }
    free_tail(tail);
    return NULL;
}

int nd_tree_tail_remove(const nd_lmdb *io, nd_wtx *w, uint32_t slice, uint64_t bytes_max, nd_tree_tail **out)
{
    int rc = 0;
    /* A damaged store keeps its tail, because a deletion may merge a page with a damaged neighbour. */
    *out = io->marks_n ? NULL : copy_tail(io, w->rows, slice, bytes_max);
    for (nd_tree_tail *row = *out; rc == 0 && row; row = row->next) {
        MDB_val k = {row->key_bytes, row->data}, v;
        rc = nd_mdb_cursor_get(w->rows, &k, &v, MDB_SET) ? ND_LMDB_BAD_TREE
                                                         : errno_from_lmdb(nd_mdb_cursor_del(w->rows));
    }
    return rc;
}

int nd_tree_tail_restore(nd_wtx *w, nd_tree_tail *tail, int rc)
{
    for (nd_tree_tail *row = tail; rc == 0 && row; row = row->next) {
        MDB_val k = {row->key_bytes, row->data}, v = {row->value_bytes, row->data + row->key_bytes};
        rc = errno_from_lmdb(nd_mdb_cursor_put(w->rows, &k, &v, MDB_APPEND));
    }
    free_tail(tail);
    return rc;
}
