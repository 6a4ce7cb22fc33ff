/* lending.c: see lending.h. */
#include "groups/txn/lending.h"

#include "clients/conn.h"
#include "commands/rdb/outline.h"
#include "commands/txn_records.h"
#include "engine/entry.h"
#include "engine/store_failure.h"
#include "groups/requests/encoding.h"
#include "groups/rows/disk_damage.h"
#include "groups/rows/run.h"
#include "groups/txn/locks.h"
#include "store/sparse.h"

#define REPLY_BYTES (2u << 20)   /* pages beyond this reply size are left out, and requested again */
#define LIKELY_BYTES (32u << 10) /* bytes of pages that a predicted call may read per argument */
#define RECENT 64

static int compare_page_numbers(const void *a, const void *b)
{
    const uint64_t x = get64(a), y = get64(b);
    return (x > y) - (x < y);
}

void page_numbers_sort(bytes *numbers)
{
    size_t kept = 0;
    if (numbers->len)
        qsort(numbers->p, numbers->len / 8, 8, compare_page_numbers);
    for (size_t at = 0; at < numbers->len; at += 8)
        if (kept == 0 || get64(numbers->p + at) != get64(numbers->p + kept - 8)) {
            put64(numbers->p + kept, get64(numbers->p + at));
            kept += 8;
        }
    numbers->len = kept;
}

bool lending_supports_command(const nd_engine *e, const command *c, const nd_arg *key)
{
    uint32_t n = 0;
    if (!c->row->fn || c->row->flags & (ND_CMD_INTERNAL | ND_CMD_ONCE) || c->row == e->vsim_row ||
        !nd_cmdrow_arity_fits(c->row, c->argc))
        return false;
    for (uint32_t k; (k = nd_cmdrow_nth_key_index(c->row, c->argv, c->argc, n)) != 0; n++)
        if (!nd_bytes_equal(&c->argv[k], key))
            return false;
    return n > 0;
}

bool lending_is_well_formed(nd_engine *e, const nd_arg *argv, uint32_t argc)
{
    if (argc != PAGES_ARGS || argv[2].len > ND_KEY_BYTES_MAX || argv[4].len % 8)
        return false;
    const nd_arg calls = argv[3];
    size_t at = 0, n = 0;
    for (; calls.len - at >= COMMAND_HEADER; n++) {
        command c = {.row = nd_cmdtab_by_id(e->tab, get16(calls.ptr + at))};
        at += 4;
        c.argc = decode_args(e, calls.ptr, calls.len, &at);
        c.argv = e->argv;
        if (!c.row || !c.argc || !lending_supports_command(e, &c, &argv[2]))
            return false;
    }
    return at == calls.len && argv[1].len == sizeof(pages_head) + n * PAGES_CALL_BYTES;
}

typedef struct trace { /* the pages that the calls use */
    const nd_coll *h;
    bytes *numbers;
    int64_t room;            /* bytes that the running call may still read */
    uint64_t recent[RECENT]; /* pages in `numbers`, by their low bits */
} trace;

static int record_page_access(void *ctx, const nd_page_id *id, const nd_row *row)
{
    trace *t = ctx;
    if (!row || id->stamp != t->h->pages.stamp || id->number != t->h->pages.number || id->page >= t->h->next)
        return row != NULL;
    if (t->room < 0)
        return -EFBIG;
    t->room -= row->len;
    if (t->recent[id->page % RECENT] != id->page)
        bytes_add(t->numbers, &id->page, 8);
    t->recent[id->page % RECENT] = id->page;
    return 1;
}

/* Runs and undoes the calls, and adds the pages that they use to `numbers`. Failures are left to the real run. */
static void collect_pages_used_by_calls(nd_engine *e, const nd_coll *h, int64_t now_ms, const uint8_t *kinds,
                                        const nd_arg *calls, bytes *numbers)
{
    const txn_request all = {.commands = *calls};
    trace t = {.h = h, .numbers = numbers};
    nd_reply unused;
    command call;
    nd_reply_init(&unused);
    const size_t mark = nd_store_savepoint(e->store);
    for (size_t at = 0; next_command(e, &all, &at, &call); kinds += PAGES_CALL_BYTES) {
        const bool writes = (call.row->flags & ND_CMD_WRITE) != 0;
        nd_guard guard = {.counts = true, .changes = nd_store_change_count(e->store)};
        nd_cmd c = {.store = e->store,
                    .tab = e->tab,
                    .vshard = h->vshard,
                    .vshard_first = h->vshard,
                    .vshard_last = h->vshard,
                    .stamp = e->stamp,
                    .now_ms = now_ms,
                    .seed = get64(kinds + 1),
                    .level = writes ? e->level : 0,
                    .argv = call.argv,
                    .argc = call.argc,
                    .reply = &unused,
                    .max_reply_size = max_reply_size(e),
                    .reads = !writes,
                    .guard = &guard};
        unused.len = 0;
        unused.resp = 2;
        t.room = kinds[0] == CALL_LIKELY ? (int64_t)call.argc * LIKELY_BYTES : INT64_MAX;
        nd_store_set_page_hook(e->store, kinds[0] == CALL_REPLAYED ? NULL : record_page_access, &t);
        call.row->fn(&c);
        if (guard.found || (c.fatal && writes))
            break;
    }
    nd_store_set_page_hook(e->store, NULL, NULL);
    nd_store_forbid_writes(e->store, false);
    store_failed(e, nd_store_rollback(e->store, mark));
    nd_reply_free(&unused);
}

bool lending_open_value(lent_value *v, nd_store *s, uint32_t vshard, const nd_arg *key)
{
    v->failure = 0;
    return nd_store_get(s, vshard, key, INT64_MIN, false, &v->row) == 1 &&
           (nd_sparse_supports_type(v->row.type) || nd_coll_open_paged(&v->h, s, vshard, key, &v->failure));
}

bool lending_read_page(const lent_value *v, uint64_t number, nd_row *page)
{
    if (nd_sparse_supports_type(v->row.type))
        return nd_sparse_page_of(&v->row, number, page);
    const nd_page_id id = {v->h.pages.stamp, v->h.pages.number, number};
    return nd_page_get(v->h.store, v->h.vshard, &id, page) == 1;
}

/* The calls can also use pages that they have added themselves, or those of another collection with the same origin,
 * such as the target of a compaction rule. Keeps the pages that exist now that the calls are undone. */
static void drop_absent_pages(const lent_value *v, bytes *numbers)
{
    size_t kept = 0;
    nd_row row;
    page_numbers_sort(numbers);
    for (size_t at = 0; at < numbers->len; at += 8)
        if (lending_read_page(v, get64(numbers->p + at), &row)) {
            put64(numbers->p + kept, get64(numbers->p + at));
            kept += 8;
        }
    numbers->len = kept;
}

/* Appends the records of the pages. Returns false if one cannot be read. */
static bool append_page_records(const lent_value *v, const bytes *numbers, nd_reply *reply)
{
    for (size_t at = 0; at < numbers->len; at += 8) {
        const uint64_t page = get64(numbers->p + at);
        const bool fits = reply->len < REPLY_BYTES;
        nd_row row;
        if (fits && !lending_read_page(v, page, &row))
            return false;
        page_record_add(reply, page, fits ? &row : NULL);
    }
    return true;
}

static bool holds_lock(nd_engine *e, uint32_t vshard, const nd_tx *tx)
{
    const group *g = replicated_group_of(e, vshard);
    nd_lock held;
    return (!g || holds_leader_lease(g)) && nd_lock_get(e->store, vshard, &held) >= 0 && held.open &&
           nd_tx_cmp(&held.last, tx) == 0;
}

static void refuse_as_damaged(nd_engine *e, uint32_t vshard, const dest *to)
{
    const char *halted = halted_participant_error(e, vshard);
    deliver_error(e, to, halted ? halted : KEY_DAMAGED);
}

void lending_serve_request(nd_engine *e, uint32_t vshard, const nd_arg *argv, const dest *to)
{
    const nd_arg key = argv[2], calls = argv[3], wanted = argv[4]; /* copied, because argv may be e->argv */
    const char *halted = halted_participant_error(e, vshard);
    pages_head head;
    memcpy(&head, argv[1].ptr, sizeof head);
    if (halted || !holds_lock(e, vshard, &head.tx)) {
        deliver_error(e, to, halted ? halted : e->texts[ND_TEXT_TRYAGAIN]);
        return;
    }
    lent_value value;
    if (!lending_open_value(&value, e->store, vshard, &key)) {
        refuse_as_damaged(e, vshard, to);
        return;
    }
    bytes numbers = {0};
    if (!nd_sparse_supports_type(value.row.type))
        collect_pages_used_by_calls(e, &value.h, head.now_ms, argv[1].ptr + sizeof head, &calls, &numbers);
    drop_absent_pages(&value, &numbers);
    bytes_add(&numbers, wanted.ptr, wanted.len);
    page_numbers_sort(&numbers);
    const uint8_t status = LOCK_HELD;
    e->reply.len = 0;
    nd_reply_raw(&e->reply, &status, 1);
    nd_reply_raw(&e->reply, &head.ticket, sizeof head.ticket);
    if (append_page_records(&value, &numbers, &e->reply))
        deliver_reply(e, to, e->reply.buf, e->reply.len);
    else
        refuse_as_damaged(e, vshard, to);
    free(numbers.p);
}
