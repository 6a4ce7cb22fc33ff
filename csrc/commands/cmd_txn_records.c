/* cmd_txn_records.c: see txn_records.h.
 *
 * The pages, by their stored names, little-endian:
 *
 *   claim          u64 epoch and u64 count of the last transaction, i64 time, u64 1 if its lock is open, or from
 *                  apply level 14 on 2 if it is open and void; then, from apply level 10 on, epoch, count and time of
 *                  earlier locks whose transactions may be unfinished
 *   orders         u64 newest epoch, then for each commit record u64 epoch, u64 count, u64 length
 *   order/ + name  one chunk of a commit record; name is u64 epoch, u64 count, u32 chunk number
 */
#include "commands/txn_records.h"

#include <stdlib.h>

#include "commands/cmd_util.h"
#include "store/table_usage.h"

#define PART_BYTES 8388608u /* a page may be no larger than a client's value */

typedef struct record_entry {
    nd_tx tx;
    uint64_t len;
} record_entry;

typedef struct lock_page {
    nd_lock lock;
    struct earlier_lock {
        nd_tx tx;
        int64_t now_ms;
    } earlier[ND_UNFINISHED_MAX];
    uint32_t n; /* not stored */
} lock_page;

static const nd_arg LOCK = {(const uint8_t *)"claim", 5}, COMMIT_RECORDS = {(const uint8_t *)"orders", 6};

bool nd_tx_decode(const nd_arg *arg, nd_tx *tx)
{
    if (arg->len != ND_TX_BYTES)
        return false;
    memcpy(tx, arg->ptr, ND_TX_BYTES);
    return true;
}

static int find_page(nd_store *s, uint32_t vshard, const nd_arg *name, nd_row *row)
{
    nd_spot spot = {0};
    return nd_store_find(s, vshard, ND_TYPE_PAGE, name, &spot, row);
}

/* ---- locks ---- */

int nd_lock_get(nd_store *s, uint32_t vshard, nd_lock *out)
{
    nd_row row;
    int found = find_page(s, vshard, &LOCK, &row);
    *out = (nd_lock){0};
    if (found == 1)
        memcpy(out, row.val, sizeof *out);
    return found;
}

void nd_lock_list_for_prefetch(nd_store *s, nd_prefetch_list *l, uint32_t vshard)
{
    nd_store_list_for_prefetch(s, l, vshard, ND_TYPE_PAGE, &LOCK);
}

static int read_lock_page(nd_store *s, uint32_t vshard, lock_page *p)
{
    nd_row row;
    const int found = find_page(s, vshard, &LOCK, &row);
    p->lock = (nd_lock){0};
    p->n = 0;
    if (found == 1) {
        ND_ASSERT(row.len >= sizeof p->lock && row.len <= sizeof p->lock + sizeof p->earlier);
        memcpy(p, row.val, row.len);
        p->n = (uint32_t)((row.len - sizeof p->lock) / sizeof *p->earlier);
    }
    return found;
}

static int write_lock_page(nd_store *s, uint32_t vshard, const lock_page *p)
{
    return nd_store_page_put(s, vshard, &LOCK, (const uint8_t *)p,
                             (uint32_t)(sizeof p->lock + p->n * sizeof *p->earlier));
}

static int64_t find_lock_time(const lock_page *p, const nd_tx *tx)
{
    for (uint32_t i = 0; i < p->n; i++)
        if (nd_tx_cmp(&p->earlier[i].tx, tx) == 0)
            return p->earlier[i].now_ms;
    return nd_tx_cmp(&p->lock.last, tx) == 0 ? p->lock.now_ms : 0;
}

int64_t nd_lock_timestamp_of_txn(nd_store *s, uint32_t vshard, const nd_tx *tx)
{
    lock_page p;
    const int found = read_lock_page(s, vshard, &p);
    return found < 0 ? found : find_lock_time(&p, tx);
}

nd_arg nd_lock_request_unfinished_txns(const nd_arg *terms)
{
    const uint32_t len = terms->len < 2 ? 0 : terms->ptr[1] * (uint32_t)ND_TX_BYTES;
    return 2 + len <= terms->len ? (nd_arg){terms->ptr + 2, len} : (nd_arg){terms->ptr, 0};
}

int nd_lock_release(nd_store *s, uint32_t vshard, const nd_tx *tx, int64_t *now_ms)
{
    lock_page p;
    int found = read_lock_page(s, vshard, &p);
    if (found <= 0 || !p.lock.open || nd_tx_cmp(&p.lock.last, tx) != 0)
        return found < 0 ? found : 0;
    *now_ms = p.lock.now_ms;
    p.lock.open = 0;
    int rc = write_lock_page(s, vshard, &p);
    return rc < 0 ? rc : 1;
}

/* Stores a new lock, together with the times of the earlier ones that its request lists. */
static int replace_lock(nd_cmd *c, const lock_page *old, const nd_lock *lock)
{
    const nd_arg unfinished = nd_lock_request_unfinished_txns(&c->argv[2]);
    lock_page p;
    p.lock = *lock;
    p.n = 0;
    for (uint32_t at = 0; at < unfinished.len; at += ND_TX_BYTES) {
        struct earlier_lock *one = &p.earlier[p.n];
        memcpy(&one->tx, unfinished.ptr + at, ND_TX_BYTES);
        one->now_ms = find_lock_time(old, &one->tx);
        p.n += one->now_ms != 0;
    }
    return write_lock_page(c->store, c->vshard, &p);
}

static bool parse_tx_arg(nd_cmd *c, nd_tx *tx)
{
    if (!nd_tx_decode(&c->argv[1], tx))
        nd_reply_error(c->reply, ERR_SYNTAX);
    return c->argv[1].len == ND_TX_BYTES;
}

/* nd.claim transaction terms …: takes the vShard's lock. Replies 1 if the transaction holds it, or 0 if the request is
 * outdated or another transaction holds it. Only the group's leader uses the other arguments. */
static void cmd_nd_lock(nd_cmd *c)
{
    nd_tx tx;
    lock_page old;
    if (!parse_tx_arg(c, &tx))
        return;
    int found = read_lock_page(c->store, c->vshard, &old);
    nd_lock held = old.lock;
    if (found >= 0 && !held.open && nd_tx_cmp(&held.last, &tx) < 0) {
        const bool is_void = c->argv[2].len >= 2 && (c->argv[2].ptr[0] & ND_TERMS_VOID);
        held = (nd_lock){tx, c->now_ms, is_void ? ND_LOCK_VOID : ND_LOCK_OPEN};
        found = replace_lock(c, &old, &held);
    }
    if (found < 0)
        cmd_record_store_error(c, found);
    else
        nd_reply_int(c->reply, held.open && nd_tx_cmp(&held.last, &tx) == 0);
}

/* nd.slice transaction commands: a stub. groups/txn/locks.c releases the lock and runs the commands, because clients
 * that wait for the keys must be notified. It also applies nd.claims and nd.slices, which share this stub. */
static void cmd_nd_slice(nd_cmd *c) { nd_reply_error(c->reply, ERR_SYNTAX); }

/* ---- commit records ---- */

static nd_arg chunk_page_name(const nd_tx *tx, uint32_t number, uint8_t name[ND_RECORD_NAME_BYTES])
{
    memcpy(name, ND_RECORD_PREFIX, 6);
    memcpy(name + 6, tx, ND_TX_BYTES);
    memcpy(name + 6 + ND_TX_BYTES, &number, 4);
    return (nd_arg){name, ND_RECORD_NAME_BYTES};
}

/* Reads the list of commit records into a new array with room for one more. Returns their number, or < 0. */
static int read_records(nd_store *s, uint64_t *epoch, record_entry **out)
{
    nd_row row = {0};
    int found = find_page(s, ND_COORDINATOR_VSHARD, &COMMIT_RECORDS, &row);
    if (found < 0)
        return found;
    uint32_t n = found ? (row.len - 8) / sizeof **out : 0;
    *epoch = 0;
    *out = malloc((n + 1) * sizeof **out);
    ND_ASSERT(*out);
    if (found) {
        memcpy(epoch, row.val, 8);
        memcpy(*out, row.val + 8, n * sizeof **out);
    }
    return (int)n;
}

static int write_records(nd_store *s, uint64_t epoch, const record_entry *records, uint32_t n)
{
    uint8_t *p = malloc(8 + n * sizeof *records);
    ND_ASSERT(p);
    memcpy(p, &epoch, 8);
    if (n)
        memcpy(p + 8, records, n * sizeof *records);
    int rc = nd_store_page_put(s, ND_COORDINATOR_VSHARD, &COMMIT_RECORDS, p, 8 + n * (uint32_t)sizeof *records);
    free(p);
    return rc < 0 ? rc : 0;
}

static void reply_int_or_fail(nd_cmd *c, int rc, int64_t value)
{
    if (rc < 0)
        cmd_record_store_error(c, rc);
    else
        nd_reply_int(c->reply, value);
}

int nd_coordinator_raise_epoch(nd_store *s, uint64_t least)
{
    record_entry *records = NULL;
    uint64_t epoch;
    int n = read_records(s, &epoch, &records);
    if (n >= 0 && epoch < least)
        n = write_records(s, least, records, (uint32_t)n);
    free(records);
    return n;
}

/* nd.epoch: increments the epoch and replies with it, so each new coordinator gets a unique one. */
static void cmd_nd_epoch(nd_cmd *c)
{
    record_entry *records = NULL;
    uint64_t epoch;
    int n = read_records(c->store, &epoch, &records);
    if (n >= 0)
        n = write_records(c->store, epoch + 1, records, (uint32_t)n);
    free(records);
    reply_int_or_fail(c, n, (int64_t)epoch + 1);
}

static uint32_t find_record(const record_entry *records, uint32_t n, const nd_tx *tx)
{
    uint32_t i = 0;
    while (i < n && nd_tx_cmp(&records[i].tx, tx) != 0)
        i++;
    return i;
}

/* nd.order transaction bytes: stores the commit record. Replies 1 if it is stored, now or from before, and survives any
 * crash. Replies 0 if a newer coordinator has taken over and may have released the transaction's locks. */
static void cmd_nd_commit_record(nd_cmd *c)
{
    nd_tx tx;
    record_entry *records = NULL;
    uint64_t epoch = 0;
    uint8_t name[ND_RECORD_NAME_BYTES];
    const nd_arg *bytes = &c->argv[2];
    if (!parse_tx_arg(c, &tx))
        return;
    int n = read_records(c->store, &epoch, &records);
    const bool leads = tx.epoch == epoch;
    const bool was_stored = n > 0 && find_record(records, (uint32_t)n, &tx) < (uint32_t)n;
    if (n >= 0 && leads && !was_stored) {
        records[n] = (record_entry){tx, bytes->len};
        n = write_records(c->store, epoch, records, (uint32_t)n + 1);
        for (uint32_t at = 0; n >= 0 && at < bytes->len; at += PART_BYTES) {
            nd_arg part = chunk_page_name(&tx, at / PART_BYTES, name);
            uint32_t len = bytes->len - at < PART_BYTES ? bytes->len - at : PART_BYTES;
            n = nd_store_page_put(c->store, ND_COORDINATOR_VSHARD, &part, bytes->ptr + at, len);
        }
    }
    free(records);
    reply_int_or_fail(c, n, leads || was_stored);
}

/* nd.settled transaction: deletes the commit record, once all slices are applied or the record is revoked. */
static void cmd_nd_settled(nd_cmd *c)
{
    nd_tx tx;
    record_entry *records = NULL;
    uint64_t epoch;
    uint8_t name[ND_RECORD_NAME_BYTES];
    if (!parse_tx_arg(c, &tx))
        return;
    int n = read_records(c->store, &epoch, &records);
    uint32_t i = n > 0 ? find_record(records, (uint32_t)n, &tx) : 0;
    if (n > 0 && i < (uint32_t)n) {
        const uint64_t len = records[i].len;
        records[i] = records[n - 1];
        n = write_records(c->store, epoch, records, (uint32_t)n - 1);
        for (uint32_t at = 0; n >= 0 && at < len; at += PART_BYTES) {
            nd_arg part = chunk_page_name(&tx, at / PART_BYTES, name);
            n = nd_store_page_del(c->store, ND_COORDINATOR_VSHARD, &part);
        }
    }
    free(records);
    reply_int_or_fail(c, n, 1);
}

int64_t nd_coordinator_epoch(nd_store *s)
{
    record_entry *records = NULL;
    uint64_t epoch;
    const int n = read_records(s, &epoch, &records);
    free(records);
    return n < 0 ? n : (int64_t)epoch;
}

int nd_list_commit_records(nd_store *s, uint64_t *epoch, nd_tx **out)
{
    record_entry *records = NULL;
    int n = read_records(s, epoch, &records);
    *out = malloc(((size_t)(n > 0 ? n : 0) + 1) * sizeof **out);
    ND_ASSERT(*out);
    for (int i = 0; i < n; i++)
        (*out)[i] = records[i].tx;
    free(records);
    return n;
}

uint8_t *nd_read_commit_record(nd_store *s, const nd_tx *tx, uint64_t *len, int *failed)
{
    uint8_t name[ND_RECORD_NAME_BYTES], *all = NULL;
    nd_row row;
    int found = 1;
    *len = 0;
    for (uint32_t i = 0; found == 1; i++) {
        nd_arg part = chunk_page_name(tx, i, name);
        found = find_page(s, ND_COORDINATOR_VSHARD, &part, &row);
        if (found != 1)
            break;
        uint8_t *more = realloc(all, *len + row.len + 1);
        ND_ASSERT(more);
        all = more;
        memcpy(all + *len, row.val, row.len);
        *len += row.len;
    }
    *failed = found < 0 ? found : 0;
    return all;
}

/* ---- listing the pages ---- */

int nd_visit_txn_record_pages(nd_store *s, uint32_t vshard, nd_page_fn fn, void *ctx)
{
    nd_row row;
    uint64_t epoch;
    record_entry *records = NULL;
    int rc = find_page(s, vshard, &LOCK, &row);
    if (rc == 1)
        rc = fn(ctx, &LOCK);
    if (rc < 0 || vshard != ND_COORDINATOR_VSHARD || (rc = find_page(s, vshard, &COMMIT_RECORDS, &row)) <= 0)
        return rc < 0 ? rc : 0;
    rc = fn(ctx, &COMMIT_RECORDS);
    int n = rc < 0 ? rc : read_records(s, &epoch, &records);
    for (int i = 0; i < n && rc >= 0; i++)
        for (uint32_t at = 0; rc >= 0 && at < records[i].len; at += PART_BYTES) {
            uint8_t name[ND_RECORD_NAME_BYTES];
            nd_arg part = chunk_page_name(&records[i].tx, at / PART_BYTES, name);
            rc = fn(ctx, &part);
        }
    free(records);
    return n < 0 ? n : rc < 0 ? rc : 0;
}

const nd_cmd_reg nd_cmds_txn_records[] = {{"nd_lock", cmd_nd_lock},       {"nd_slice", cmd_nd_slice},
                                          {"nd_epoch", cmd_nd_epoch},     {"nd_commit_record", cmd_nd_commit_record},
                                          {"nd_settled", cmd_nd_settled}, {NULL, NULL}};
