/* free_list.c: see free_list.h. A row's key is the transaction that freed the pages. Its value is their count, and then
 * their numbers in descending order. */
#include "store/free_list.h"

#include <errno.h>
#include <string.h>

#include "store/trap.h"
#include "store/write_check.h"

#define FREE_LIST_DBI 0
#define HEADER_PAGES 2

typedef struct reading {
    MDB_cursor *cursor;
    size_t txn_end;
    nd_page_set *set;
} reading;

static size_t word_at(const MDB_val *bytes, size_t i)
{
    size_t word;
    memcpy(&word, (const uint8_t *)bytes->mv_data + i * sizeof word, sizeof word);
    return word;
}

static bool add_pages(nd_page_set *set, const MDB_val *row)
{
    const size_t words = row->mv_size / sizeof words;
    if (words == 0 || row->mv_size % sizeof words || word_at(row, 0) >= words)
        return false;
    size_t end = set->pages;
    for (size_t i = 1; i <= word_at(row, 0); i++) {
        const size_t page = word_at(row, i);
        if (page < HEADER_PAGES || page >= end || nd_page_set_has(set, page))
            return false;
        set->bits[page / 8] |= (uint8_t)(1u << page % 8);
        end = page;
    }
    return true;
}

static int read_untrapped(void *arg)
{
    const reading *r = arg;
    MDB_txn *txn = mdb_cursor_txn(r->cursor);
    MDB_val key, row;
    MDB_stat stat;
    size_t rows = 0, last = 0;
    int rc;
    while ((rc = mdb_cursor_get(r->cursor, &key, &row, MDB_NEXT)) == 0) {
        if ((rc = nd_check_walked_row(r->cursor)) != 0)
            return rc;
        if (key.mv_size != sizeof last || word_at(&key, 0) <= last || word_at(&key, 0) > mdb_txn_id(txn))
            return MDB_CORRUPTED;
        if ((last = word_at(&key, 0)) >= r->txn_end)
            return 0;
        if (!add_pages(r->set, &row))
            return MDB_CORRUPTED;
        rows++;
    }
    if (rc != MDB_NOTFOUND || (rc = mdb_stat(txn, FREE_LIST_DBI, &stat)) != 0)
        return rc;
    return rows == stat.ms_entries ? 0 : MDB_CORRUPTED;
}

int nd_read_free_list(MDB_txn *txn, size_t txn_end, nd_page_set *out)
{
    reading r = {.txn_end = txn_end, .set = out};
    MDB_envinfo info;
    *out = (nd_page_set){0};
    int rc = mdb_env_info(mdb_txn_env(txn), &info);
    if (rc != 0)
        return rc;
    *out = (nd_page_set){calloc(info.me_last_pgno / 8 + 1, 1), info.me_last_pgno + 1};
    if (!out->bits)
        return ENOMEM;
    if ((rc = nd_mdb_cursor_open(txn, FREE_LIST_DBI, &r.cursor)) != 0)
        return rc;
    rc = nd_call_trapping_faults(read_untrapped, &r);
    mdb_cursor_close(r.cursor);
    return rc;
}
