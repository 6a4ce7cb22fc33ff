/* probe.c: finds the rows that a command would read from disk, so that they can be prefetched (groups/rows/probe.h). The
 * file is in txn/ because it decodes transactions and scripts. */
#include "groups/rows/probe.h"

#include "base/clock.h"
#include "base/database.h"
#include "base/num.h"
#include "base/slot.h"
#include "commands/cmd_node.h"
#include "engine/entry.h"
#include "engine/group.h"
#include "groups/requests/call_header.h"
#include "groups/requests/encoding.h"
#include "groups/rows/run.h"
#include "store/fetch.h"
#include "store/page_cache.h"
#include "store/pages.h"

#define HITS_TRUSTED 255         /* a command's dry runs stop after this many in a row needed no disk read */
#define TRIAL_LONG_NS 1000000    /* dry runs also stop after one that took this long and needed no disk read */
#define ROUNDS_BEFORE_GUESSING 4 /* page-by-page fetches before arguments are tried as members; few trees are deeper */
#define SCRIPT_PAGES 4           /* pages prefetched at each end of a collection that a script declares as a key */
/* How many pages of deleted collections to prefetch for garbage collection: enough for three of the log entries that
 * free them, as several such entries may be in flight at once. */
#define ORPHAN_PAGES 768
#define LEAF_VALUE_BYTES 1900 /* LMDB may keep a larger value outside its leaf */
#define DUMP_ROUNDS 12        /* enough for the ranges, the rows and their trees */
#define REPLY_KEEP 65536
#define ARGS_ON_STACK 16

/* Whether this worker will run the vShard's commands, and may have to read its rows from disk. */
static bool may_read_from_disk(const probe *p, uint32_t vshard)
{
    if (!nd_store_vshard_has_cold_data(p->e->store, vshard))
        return false;
    if (p->replay_index && p->replay_index <= nd_store_applied_index(p->e->store, vshard))
        return false;
    const group *g = vshard_group(p->e, vshard);
    return !g->halted && !g->damaged && (p->follows || p->stale || !g->shared || g->leads);
}

/* Schedules the key's row for prefetching if it is only on disk. Returns the row's type if it is a collection whose
 * pages may be on disk, and otherwise 0. Keys are fetched only once: if memory is too small to keep them all, fetching
 * them again would not help. */
static uint8_t prefetch_row(const probe *p, uint32_t vshard, const nd_arg *key)
{
    nd_store *s = p->e->store;
    nd_row row;
    if (key->len > ND_KEY_BYTES_MAX || !may_read_from_disk(p, vshard))
        return 0;
    if (p->progress->rounds && !nd_store_has_cold_pages(s, vshard))
        return 0;
    nd_store_set_defer_reads(s, p->progress->rounds == 0);
    const int found = nd_store_get(s, vshard, key, INT64_MIN, false, &row);
    nd_store_set_defer_reads(s, true);
    const bool paged = found == 1 && row.type >= ND_TYPE_HASH && nd_store_has_cold_pages(s, vshard) &&
                       nd_store_locate_row(s, vshard, key, nd_store_prefetch(s, vshard, key)) == ND_ROW_PAGED;
    return paged ? row.type : 0;
}

void probe_key(const probe *p, const nd_arg *key) { (void)prefetch_row(p, nd_vshard_of_key(key), key); }

/* ---- dry runs, which find the pages that a command needs from disk ---- */

/* Returns the counter of consecutive dry runs of this command on this key that needed no disk read, or NULL if the
 * count is high enough to skip the dry run. */
static probe_credit *dry_run_hit_streak(const probe *p, uint32_t use, uint32_t vshard, const nd_arg *key)
{
    nd_store *s = p->e->store;
    const uint64_t hash = nd_mix64(nd_store_prefetch(s, vshard, key) + use);
    probe_credit *credit = &p->state->credits[hash % PROBE_CREDITS];
    const probe_credit none = {.tag = (uint8_t)(hash >> 56), .pages_read = nd_store_pages_read(s, vshard)};
    if (credit->tag != none.tag || credit->pages_read != none.pages_read)
        *credit = none;
    return credit->hits < HITS_TRUSTED ? credit : NULL;
}

static void dry_run(const probe *p, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc)
{
    nd_engine *e = p->e;
    nd_reply *reply = &p->state->reply;
    const bool writes = (row->flags & ND_CMD_WRITE) != 0;
    const group *g = vshard_group(e, vshard);
    nd_guard guard = {.counts = true, .changes = nd_store_change_count(e->store)};
    nd_cmd c = {.store = e->store,
                .tab = e->tab,
                .vshard = vshard,
                .vshard_first = reads_whole_group(row) ? g->first : vshard,
                .vshard_last = reads_whole_group(row) ? g->last : vshard,
                .stamp = p->progress->stamp,
                .now_ms = (int64_t)(p->progress->stamp >> 16),
                .seed = nd_mix64(p->progress->stamp),
                .level = writes ? e->level : 0,
                .argv = argv,
                .argc = argc,
                .reply = reply,
                .max_reply_size = max_reply_size(e),
                .reads = !writes,
                .guard = &guard};
    reply->len = 0;
    reply->resp = 2;
    const size_t mark = nd_store_savepoint(e->store);
    row->fn(&c);
    nd_store_forbid_writes(e->store, false); /* ignore corrupt data here; the real run of the command reports it */
    nd_store_set_defer_reads(e->store, false);
    const int rc = nd_store_rollback(e->store, mark);
    nd_store_set_defer_reads(e->store, true);
    if (rc < 0 && !e->fatal)
        e->fatal = rc;
    if (reply->cap > REPLY_KEEP)
        nd_reply_free(reply);
}

/* Looks up every argument as if it were a member of the collection, to prefetch the members' leaf pages together. A dry
 * run finds only one missing page at a time. */
static void prefetch_args_as_members(const probe *p, uint32_t vshard, uint8_t type, const nd_arg *key,
                                     const nd_arg *end)
{
    if (type != ND_TYPE_HASH && type != ND_TYPE_TIMED && type != ND_TYPE_SET && type != ND_TYPE_ZSET)
        return;
    for (const nd_arg *member = key + 1; member < end; member++) {
        nd_coll h;
        nd_place place;
        int failure = 0;
        if (nd_coll_open(&h, p->e->store, vshard, key, type, INT64_MIN, (nd_origin){0}, &failure) == 1 && h.paged)
            (void)nd_coll_find(&h, type == ND_TYPE_ZSET ? ND_TREE_MEMBERS : ND_TREE_MAIN, member, &place);
    }
}

/* Does a dry run of the command to find the pages that it needs from disk. `key` points into argv, and names a
 * collection of this type that is stored in pages. */
static void find_cold_pages_by_dry_run(const probe *p, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv,
                                       uint32_t argc, const nd_arg *key, uint8_t type)
{
    nd_store *s = p->e->store;
    probe_credit *credit = dry_run_hit_streak(p, row->id, vshard, key);
    if (!credit)
        return;
    const uint32_t noted = nd_store_deferred_read_count(s);
    const uint64_t began_ns = nd_clock_ns(CLOCK_MONOTONIC);
    dry_run(p, row, vshard, argv, argc);
    if (nd_store_deferred_read_count(s) == noted) {
        credit->hits = nd_clock_ns(CLOCK_MONOTONIC) - began_ns > TRIAL_LONG_NS ? HITS_TRUSTED : credit->hits + 1;
        return;
    }
    credit->hits = 0;
    const bool may_name_several = argc > 4;
    if ((p->ahead ? may_name_several : p->progress->rounds >= ROUNDS_BEFORE_GUESSING) && nd_cmdrow_has_one_key(row))
        prefetch_args_as_members(p, vshard, type, key, argv + argc);
}

/* Whether the command can have a dry run on a collection of this type. Internal writes cannot, as they may change more
 * than rows. Nor can VSIM, as a separate process searches large vector sets. */
static bool supports_dry_run(const probe *p, const nd_cmdrow *row, uint8_t type)
{
    const bool internal_write = (row->flags & ND_CMD_WRITE) && (row->flags & ND_CMD_INTERNAL);
    return row->fn && !internal_write && row != p->e->vsim_row && row->level <= p->e->level && type != ND_TYPE_COLD;
}

static void probe_keyed_command(const probe *p, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    const uint32_t noted = nd_store_deferred_read_count(p->e->store);
    uint32_t vshard = ND_VSHARD_NONE, paged = 0;
    uint8_t type = 0;
    bool several = false;
    for (uint32_t n = 0, k; (k = nd_cmdrow_nth_key_index(row, argv, argc, n)) != 0; n++) {
        const uint32_t of_key = nd_vshard_of_key(&argv[k]);
        const uint8_t found = prefetch_row(p, of_key, &argv[k]);
        several |= (n > 0 && of_key != vshard) || argv[k].len > ND_KEY_BYTES_MAX;
        vshard = of_key;
        paged = found && !type ? k : paged;
        type = type ? type : found;
    }
    if (type && !several && nd_store_deferred_read_count(p->e->store) == noted && supports_dry_run(p, row, type))
        find_cold_pages_by_dry_run(p, row, vshard, argv, argc, &argv[paged], type);
}

/* Probes a command such as DEL or TS.MADD as it will run: key by key. */
static void probe_split_command(const probe *p, const command *c)
{
    nd_arg part[ND_CMD_PART_ARGS];
    uint32_t vshard;
    if (!nd_cmdrow_args_divide_among_keys(c->row, c->argc))
        return;
    for (uint32_t i = 1; i < key_args_end_index(c); i += (uint32_t)c->row->key_step)
        probe_keyed_command(p, c->row, part, single_key_command(c, i, part, &vshard));
}

/* ---- scripts ---- */

/* Prefetches the first and last pages of a collection that a script declares as a key. Scripts get no dry run to find
 * their pages, but those that implement queues and logs typically use the two ends. */
static void prefetch_end_pages(const probe *p, uint32_t vshard, const nd_arg *key, uint8_t type)
{
    nd_store *s = p->e->store;
    probe_credit *credit = dry_run_hit_streak(p, ND_CMD_IDS_MAX, vshard, key);
    const uint32_t noted = nd_store_deferred_read_count(s);
    nd_coll h;
    int failure = 0;
    if (!credit || nd_coll_open(&h, s, vshard, key, type, INT64_MIN, (nd_origin){0}, &failure) != 1)
        return;
    for (uint8_t tree = 0; tree < 2; tree++) {
        nd_coll_read_ahead(&h, tree, 0, UINT64_MAX, false, SCRIPT_PAGES);
        nd_coll_read_ahead(&h, tree, 0, UINT64_MAX, true, SCRIPT_PAGES);
    }
    credit->hits = nd_store_deferred_read_count(s) == noted ? HITS_TRUSTED : 0;
}

void probe_declared_keys(const probe *p, uint32_t db, const nd_arg *keys, uint32_t n)
{
    bytes named = {0};
    for (uint32_t i = 0; i < n; i++) {
        nd_arg key = keys[i];
        const uint32_t vshard = nd_vshard_of_key(&key);
        if (db) {
            named.len = 0;
            named.len = nd_db_write_prefix(bytes_reserve(&named, ND_DB_PREFIX_BYTES), db, key.len);
            bytes_add(&named, key.ptr, key.len);
            key = bytes_view(&named);
        }
        const uint8_t type = prefetch_row(p, vshard, &key);
        if (type)
            prefetch_end_pages(p, vshard, &key, type);
    }
    free(named.p);
}

/* ---- commands that contain other commands ---- */

void probe_watches(const probe *p, const nd_arg *watches)
{
    for (size_t at = 0; watches->len - at >= WATCH_HEADER;) {
        const nd_arg key = {watches->ptr + at + WATCH_HEADER, get32(watches->ptr + at + WATCH_HEADER - 4)};
        if (key.len > watches->len - at - WATCH_HEADER)
            return;
        probe_key(p, &key);
        at += WATCH_HEADER + key.len;
    }
}

/* Decodes argc arguments at offset *at into argv, and advances *at. Returns false if they overrun the buffer. */
static bool decode_arguments(const nd_arg *commands, size_t *at, nd_arg *argv, uint32_t argc)
{
    for (uint32_t i = 0; i < argc; i++) {
        if (commands->len - *at < 4 || commands->len - *at - 4 < get32(commands->ptr + *at))
            return false;
        argv[i] = (nd_arg){commands->ptr + *at + 4, get32(commands->ptr + *at)};
        *at += 4 + argv[i].len;
    }
    return true;
}

/* Prefetches for each encoded command. Avoids decode_args, which would overwrite the caller's command in e->argv. */
void probe_commands(const probe *p, const nd_arg *commands)
{
    bool whole = true;
    for (size_t at = 0; whole && commands->len - at >= COMMAND_HEADER;) {
        const nd_cmdrow *row = nd_cmdtab_by_id(p->e->tab, get16(commands->ptr + at));
        const uint32_t vshard = get16(commands->ptr + at + 2), argc = get32(commands->ptr + at + 4);
        at += COMMAND_HEADER;
        if (!row || argc == 0 || argc > (commands->len - at) / 4)
            return;
        nd_arg few[ARGS_ON_STACK], *argv = argc <= ARGS_ON_STACK ? few : malloc(argc * sizeof *argv);
        ND_ASSERT(argv);
        whole = decode_arguments(commands, &at, argv, argc);
        if (whole)
            probe_command(p, row, vshard, argv, argc);
        if (argv != few)
            free(argv);
    }
}

/* Prefetches the pages that a request for pages (lending.h) names by their numbers. */
static void probe_numbered_pages(const probe *p, const nd_arg *key, const nd_arg *numbers)
{
    const uint32_t vshard = nd_vshard_of_key(key);
    nd_coll h;
    nd_row row;
    int failure = 0;
    if (!prefetch_row(p, vshard, key) || p->progress->rounds ||
        !nd_coll_open_paged(&h, p->e->store, vshard, key, &failure))
        return;
    for (size_t at = 0; at + 8 <= numbers->len; at += 8) {
        const nd_page_id id = {h.pages.stamp, h.pages.number, get64(numbers->ptr + at)};
        (void)nd_page_get(h.store, vshard, &id, &row);
    }
}

static void probe_request(const probe *p, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    const nd_engine *e = p->e;
    if (row == e->read_row || row == e->exec_row) {
        probe_watches(p, &argv[2]);
        probe_commands(p, &argv[3]);
    } else if (row == e->lock_row) {
        probe_watches(p, &argv[3]);
        probe_commands(p, &argv[4]);
    } else if (row == e->slice_row || row == e->optimistic_read_row || row == e->worker_read_row) {
        probe_commands(p, &argv[2]);
    } else if (row == e->group_slices_row) {
        probe_commands(p, &argv[4]);
    } else if (row == e->call_row && call_is_well_formed(argv, argc)) {
        probe_declared_keys(p, call_header_of(argv).db, argv + CALL_FIXED, call_header_of(argv).keys_n);
    } else if (row == e->pages_row) {
        probe_numbered_pages(p, &argv[2], &argv[4]);
        probe_commands(p, &argv[3]);
    } else if (row == e->watch_row) {
        for (uint32_t i = 1; i < argc; i++)
            probe_key(p, &argv[i]);
    }
}

static bool group_may_read_from_disk(const probe *p, uint32_t vshard)
{
    const group *g = vshard_group(p->e, vshard);
    for (uint32_t v = g->first; v <= g->last; v++)
        if (may_read_from_disk(p, v))
            return true;
    return false;
}

/* ---- walks ---- */

bool probe_row_exceeds_leaf(const nd_row *row) { return row->len > LEAF_VALUE_BYTES || cmd_row_has_pages(row); }

typedef struct dump_part {
    bytes large_keys; /* {u32 length, key} */
    uint64_t size;
    uint32_t paged, rows_beyond; /* rows_beyond: those after a limit was reached */
} dump_part;

static void collect_large_key(void *ctx, const nd_arg *key, const nd_row *row)
{
    dump_part *part = ctx;
    part->rows_beyond += part->size >= ND_RECORDS_PART_BYTES || part->paged >= ND_RECORDS_PART_PAGED;
    if (part->rows_beyond >= ND_RECORDS_STEP_ROWS || !cmd_records_include_type(row->type))
        return;
    part->size += row->len;
    part->paged += cmd_row_has_pages(row);
    if (probe_row_exceeds_leaf(row)) {
        bytes_add(&part->large_keys, &key->len, 4);
        bytes_add(&part->large_keys, key->ptr, key->len);
    }
}

/* Fetches the rows for one part of a dump, and then their large values and pages. A dry run would find only a few in each
 * round. */
static void probe_dump_part(const probe *p, const group *g, const nd_arg *argv)
{
    nd_store *s = p->e->store;
    uint64_t vshard, cursor;
    if (p->progress->rounds >= DUMP_ROUNDS || !nd_parse_u64(argv[1].ptr, argv[1].len, &vshard) || vshard < g->first ||
        !nd_parse_u64(argv[2].ptr, argv[2].len, &cursor))
        return;
    dump_part part = {0};
    for (int left = ND_RECORDS_PART_ROWS; left > 0 && !part.rows_beyond && vshard <= g->last; vshard++) {
        part.large_keys.len = 0;
        const int rows = nd_store_scan(s, (uint32_t)vshard, &cursor, (uint32_t)left,
                                       (int64_t)(p->progress->stamp >> 16), collect_large_key, &part);
        if (rows < 0)
            break;
        left -= rows > (int)ND_RECORDS_STEP_ROWS ? rows : (int)ND_RECORDS_STEP_ROWS;
        for (size_t at = 0; at < part.large_keys.len;) {
            const nd_arg key = {part.large_keys.p + at + 4, get32(part.large_keys.p + at)};
            nd_coll h;
            int failure = 0;
            if (nd_coll_open_paged(&h, s, (uint32_t)vshard, &key, &failure)) /* this reads a row of any type */
                nd_coll_visit(&h);
            at += 4 + key.len;
        }
    }
    free(part.large_keys.p);
}

/* Fetches a whole vShard if a flush must look for the database's keys among other rows. */
static void probe_flush(const probe *p, uint32_t vshard, const nd_arg *database)
{
    nd_store *s = p->e->store;
    uint64_t db, expiring;
    if (p->progress->rounds || !may_read_from_disk(p, vshard) || !nd_parse_u64(database->ptr, database->len, &db) ||
        (db %= ND_FLUSH_SPARES_TABLES) >= ND_DATABASES)
        return;
    const uint64_t own = nd_store_db_key_count(s, vshard, (uint32_t)db, &expiring),
                   all = nd_store_count(s, vshard) + nd_store_saved_reply_count(s, vshard);
    if (own > 0 && own < all)
        nd_store_defer_scan(s, vshard, 0, all < INT32_MAX ? (uint32_t)all : INT32_MAX);
}

void probe_command(const probe *p, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc)
{
    uint32_t at = 0;
    if (!nd_cmdrow_arity_fits(row, argc))
        return;
    if (row->flags & ND_CMD_ONCE)
        row = nd_cmdtab_unwrap_once(p->e->tab, row, argv, argc, &at);
    if (!row || !nd_cmdrow_arity_fits(row, argc - at))
        return;
    if (row->flags & ND_CMD_TXN) {
        probe_request(p, row, argv + at, argc - at);
    } else if (row == p->e->free_row) {
        if (may_read_from_disk(p, vshard))
            nd_coll_read_ahead_orphan(p->e->store, vshard, ORPHAN_PAGES);
    } else if (row == p->e->export_row) {
        probe_numbered_pages(p, &argv[1], &argv[2]);
    } else if (row->fn == cmd_nd_records) {
        if (vshard < ND_VSHARDS && group_may_read_from_disk(p, vshard))
            probe_dump_part(p, vshard_group(p->e, vshard), argv);
    } else if (row == p->e->empty_row) {
        for (uint32_t i = 1; i + 1 < argc; i++)
            probe_flush(p, nd_vshard_of_key(&argv[i]), &argv[argc - 1]);
    } else if (row->fn == cmd_nd_dropdb) {
        probe_flush(p, vshard, &argv[1]);
    } else if (row->fn == cmd_nd_dropkeys) {
        for (uint32_t i = 1; i < argc; i++)
            (void)prefetch_row(p, vshard, &argv[i]);
    } else if (row == p->e->scan_row || row->fn == cmd_nd_dbkeys) {
        if (vshard < ND_VSHARDS && group_may_read_from_disk(p, vshard))
            dry_run(p, row, vshard, argv, argc);
    } else if (at == 0 && (row == p->e->copy_row || row == p->e->borrow_row)) {
        nd_cmdrow keyed = *row; /* the command table does not mark the first argument as a key */
        keyed.key_first = keyed.key_last = keyed.key_step = 1;
        probe_keyed_command(p, &keyed, argv, argc);
    } else if (row->flags & ND_CMD_SPLIT) {
        probe_split_command(p, &(command){.row = row, .argv = argv + at, .argc = argc - at});
    } else if (nd_cmdrow_has_keys(row)) {
        probe_keyed_command(p, row, argv + at, argc - at);
    }
}
