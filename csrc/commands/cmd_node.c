/* cmd_node.c: commands that are not about one key: the node's internal ones, PING and ECHO.
 *
 * The internal ones (their names begin with "nd.") are parts that Python composes: an expiry delete, a flush of one group, and
 * pieces of DBSIZE, RANDOMKEY, KEYS and SCAN over the vShards of one group. Each is bounded: no loop is stalled.
 */
#include "commands/cmd_node.h"

#include "base/database.h"
#include "base/family.h"
#include "base/slot.h"
#include "commands/cmd_util.h"
#include "commands/old_entries.h"
#include "commands/series/index.h"
#include "commands/state.h"
#include "store/coll.h"
#include "store/damage.h"
#include "store/expiry.h"
#include "store/fetch.h"
#include "store/once.h"
#include "store/table_names.h"
#include "store/table_usage.h"

#define SCAN_ROWS_MAX 8192u /* most rows examined per call; COUNT is only a hint */

/* ---- internal ---- */

/* nd.expire key expiry-ms: deletes the row if it still has this expiry and the entry's stamp has reached it. */
static void cmd_nd_expire(nd_cmd *c)
{
    int64_t seen;
    nd_row row;
    if (!cmd_parse_int(c, &c->argv[2], &seen))
        return;
    /* Look the row up at the earliest possible time, so that it is found even if it has expired. */
    int found = nd_store_get(c->store, c->vshard, &c->argv[1], INT64_MIN, false, &row);
    if (found < 0) {
        cmd_record_store_error(c, found);
        return;
    }
    bool due = found == 1 && row.expire_ms != 0 && row.expire_ms == seen && seen <= c->now_ms;
    if (due && cmd_is_series(row.type))
        series_index_remove(c, &c->argv[1]);
    if (!due || cmd_del(c, &c->argv[1]) >= 0)
        nd_reply_int(c->reply, due);
}

/* nd.time ms: sets the time for the later commands of its entry (entry_time.h). It changes no row. */
static void cmd_nd_time(nd_cmd *c) { nd_reply_raw(c->reply, "+OK\r\n", 5); }

/* Drops all rows of a vShard, unless some may belong to tables. Returns 0 or -errno. */
static int flush_unless_tables(nd_cmd *c, uint32_t vshard)
{
    const int has_tables = c->level >= ND_LEVEL_SPARED_TABLES ? nd_store_has_table_keys(c->store, vshard) : 0;
    return has_tables < 0 ? has_tables : has_tables ? 0 : nd_flush_vshard_keeping_metadata(c->store, vshard);
}

/* nd.flush: drops every row of the vShards given by the caller, except in those with keys of tables. */
static void cmd_nd_flush(nd_cmd *c)
{
    for (uint32_t v = c->vshard_first; v <= c->vshard_last; v++) {
        int rc = flush_unless_tables(c, v);
        if (rc < 0) {
            cmd_record_store_error(c, rc);
            return;
        }
    }
    nd_reply_raw(c->reply, "+OK\r\n", 5);
}

/* ---- databases ---- */

#define ALL_DATABASES UINT32_MAX /* "*" as an argument; it includes the replies that ONCE keeps */

/* Returns the database number in argv[i]. Python issues these commands, and has validated it. */
static uint32_t database_arg(const nd_cmd *c, uint32_t i)
{
    uint64_t db = 0;
    bool good = nd_parse_u64(c->argv[i].ptr, c->argv[i].len, &db) && db <= ND_DB_HIDDEN;
    return good ? (uint32_t)db : 0;
}

/* Whether a database with this many keys in the vShard has it to itself, so that a flush can drop all of its rows. */
static bool is_only_database_in_vshard(const nd_cmd *c, uint32_t vshard, uint64_t keys)
{
    const bool has_replies = !old_entry_flushes_replies(c->level) && nd_store_saved_reply_count(c->store, vshard) > 0;
    return !has_replies && keys == nd_store_count(c->store, vshard);
}

/* nd.flushdb db: instantly drops the vShards that hold only rows of this database, and none of tables. */
static void cmd_nd_flushdb(nd_cmd *c)
{
    for (uint32_t v = c->vshard_first; v <= c->vshard_last; v++) {
        uint64_t expiring, rows = nd_store_db_key_count(c->store, v, database_arg(c, 1), &expiring);
        int rc = rows > 0 && is_only_database_in_vshard(c, v, rows) ? flush_unless_tables(c, v) : 0;
        if (rc < 0) {
            cmd_record_store_error(c, rc);
            return;
        }
    }
    nd_reply_raw(c->reply, "+OK\r\n", 5);
}

typedef struct found_keys {
    uint32_t db;
    nd_arg spared_tables; /* their names, as for nd_listed_table_name_length */
    uint8_t *bytes;       /* u32 length, key, ... */
    size_t len, cap;
    uint32_t n;
} found_keys;

static void collect_database_key(void *ctx, const nd_arg *key, const nd_row *row)
{
    found_keys *f = ctx;
    const bool is_all = f->db == ALL_DATABASES;
    /* A row of this type without a value is the timer of a hash's fields (hash.h), and ends by itself. */
    const bool is_covered = row->type == ND_TYPE_ANSWER ? is_all && row->len > 0 : is_all || nd_db_of_key(key) == f->db;
    if (!is_covered || nd_listed_table_name_length(&f->spared_tables, key))
        return;
    if (f->cap - f->len < 4 + (size_t)key->len) {
        f->cap = 2 * f->cap + 4 + key->len;
        f->bytes = realloc(f->bytes, f->cap);
        ND_ASSERT(f->bytes);
    }
    memcpy(f->bytes + f->len, &key->len, 4);
    memcpy(f->bytes + f->len + 4, key->ptr, key->len);
    f->len += 4 + (size_t)key->len;
    f->n++;
}

static int key_cmp(const void *a, const void *b)
{
    const nd_arg *x = a, *y = b;
    int d = memcmp(x->ptr, y->ptr, x->len < y->len ? x->len : y->len);
    return d ? d : (x->len > y->len) - (x->len < y->len);
}

/* Deletes the database's rows in one vShard. It goes in key order, so that orphans get the same numbers on all
 * replicas. Returns the number of rows, or < 0. */
static int drop_database(nd_cmd *c, uint32_t db, bool spares_tables)
{
    found_keys f = {.db = db, .spared_tables = {(const uint8_t *)"?", spares_tables}};
    uint64_t cursor = 0;
    int rows;
    do
        rows = nd_store_scan(c->store, c->vshard, &cursor, SCAN_ROWS_MAX, INT64_MIN, collect_database_key, &f);
    while (rows >= 0 && cursor != 0);
    nd_arg *keys = malloc((f.n + 1) * sizeof *keys);
    ND_ASSERT(keys);
    size_t at = 0;
    for (uint32_t i = 0; i < f.n; i++) {
        memcpy(&keys[i].len, f.bytes + at, 4);
        keys[i].ptr = f.bytes + at + 4;
        at += 4 + (size_t)keys[i].len;
    }
    qsort(keys, f.n, sizeof *keys, key_cmp);
    for (uint32_t i = 0; i < f.n && rows >= 0; i++)
        rows = nd_store_del(c->store, c->vshard, &keys[i]);
    free(keys);
    free(f.bytes);
    return rows < 0 ? rows : (int)f.n;
}

/* nd.dropdb db: reads the whole vShard. Only old logs have it. */
void cmd_nd_dropdb(nd_cmd *c)
{
    int rows = drop_database(c, database_arg(c, 1), false);
    if (rows < 0)
        cmd_record_store_error(c, rows);
    else
        nd_reply_int(c->reply, rows);
}

/* nd.empty key db: empties one database, or all (db = 16), in the key's vShard. Used for flushes in a transaction.
 * With ND_FLUSH_SPARES_TABLES added to db, keys that may belong to tables stay. */
static void cmd_nd_empty(nd_cmd *c)
{
    uint64_t db = 0, expiring;
    if (!nd_parse_u64(c->argv[2].ptr, c->argv[2].len, &db) || db % ND_FLUSH_SPARES_TABLES > ND_DATABASES) {
        nd_reply_error(c->reply, ERR_SYNTAX);
        return;
    }
    const int has_tables = db >= ND_FLUSH_SPARES_TABLES ? nd_store_has_table_keys(c->store, c->vshard) : 0;
    db %= ND_FLUSH_SPARES_TABLES;
    const uint64_t all = nd_store_count(c->store, c->vshard);
    const uint64_t own = db == ND_DATABASES ? all : nd_store_db_key_count(c->store, c->vshard, (uint32_t)db, &expiring);
    const bool whole = db == ND_DATABASES || is_only_database_in_vshard(c, c->vshard, own);
    int rc = has_tables < 0 ? has_tables : 0;
    if (rc == 0 && own > 0 && whole && !has_tables)
        rc = nd_flush_vshard_keeping_metadata(c->store, c->vshard);
    else if (rc == 0 && own > 0)
        rc = drop_database(c, db == ND_DATABASES ? ALL_DATABASES : (uint32_t)db, has_tables);
    if (rc < 0)
        cmd_record_store_error(c, rc);
    else
        nd_reply_raw(c->reply, "+OK\r\n", 5);
}

#define FREED_PAGES_MAX 256 /* pages that one command frees, to keep it short */

/* nd.free: frees some pages of the vShard's deleted collections. */
static void cmd_nd_free(nd_cmd *c)
{
    int rc = nd_coll_free_orphan(c->store, c->vshard, FREED_PAGES_MAX);
    if (rc < 0)
        cmd_record_store_error(c, rc);
    else
        nd_reply_raw(c->reply, "+OK\r\n", 5);
}

static uint32_t databases_arg(const nd_cmd *c, uint32_t i)
{
    return cmd_is_word(&c->argv[i], "*") ? ALL_DATABASES : database_arg(c, i);
}

static uint64_t database_row_count(const nd_cmd *c, uint32_t vshard, uint32_t db)
{
    uint64_t expiring;
    if (db == ALL_DATABASES)
        return nd_store_count(c->store, vshard) + nd_store_saved_reply_count(c->store, vshard);
    return nd_store_db_key_count(c->store, vshard, db, &expiring);
}

#define DBKEYS_ROWS 512u
#define DBKEYS_BYTES_MAX (64u << 10)

static void collect_key_if_room(void *ctx, const nd_arg *key, const nd_row *row)
{
    if (((found_keys *)ctx)->len < DBKEYS_BYTES_MAX)
        collect_database_key(ctx, key, row);
}

/* nd.dbkeys vshard db cursor [tables]: replies with the next cursor (nil at the end), followed by some of the database's keys as
 * they are stored, including expired ones. The caller must delete them before it goes on, because the cursor stays in
 * place if they were too long for one reply. Another store's cursor restarts the vShard. The keys of the named tables are left
 * out. */
void cmd_nd_dbkeys(nd_cmd *c)
{
    found_keys f = {.db = databases_arg(c, 2), .spared_tables = c->argc > 4 ? c->argv[4] : (nd_arg){0}};
    uint64_t vshard, from;
    if (!nd_parse_u64(c->argv[1].ptr, c->argv[1].len, &vshard) || vshard < c->vshard_first || vshard > c->vshard_last ||
        !nd_parse_u64(c->argv[3].ptr, c->argv[3].len, &from)) {
        nd_reply_error(c->reply, ERR_SYNTAX);
        return;
    }
    const uint64_t tag = nd_store_scan_cursor_tag(c->store), all = nd_store_count(c->store, (uint32_t)vshard);
    uint64_t next = from = (from & ND_SCAN_FREE_BITS) == tag ? from : 0;
    const uint32_t rows = all > 0 && all < DBKEYS_ROWS ? (uint32_t)all : DBKEYS_ROWS;
    const int rc = nd_store_scan_all(c->store, (uint32_t)vshard, &next, rows, collect_key_if_room, &f);
    if (rc < 0) {
        free(f.bytes);
        cmd_record_store_error(c, rc);
        return;
    }
    const bool is_cut = f.len >= DBKEYS_BYTES_MAX;
    char text[24];
    const int text_len = snprintf(text, sizeof text, "%llu", (unsigned long long)((is_cut ? from : next) | tag));
    nd_reply_array(c->reply, 1 + (uint64_t)f.n);
    if ((next == 0 && !is_cut) || f.n == database_row_count(c, (uint32_t)vshard, f.db))
        nd_reply_nil(c->reply);
    else
        nd_reply_bulk(c->reply, (const uint8_t *)text, (uint32_t)text_len);
    for (uint32_t at = 0, len; at < f.len; at += 4 + len) {
        memcpy(&len, f.bytes + at, 4);
        nd_reply_bulk(c->reply, f.bytes + at + 4, len);
    }
    free(f.bytes);
}

/* nd.dropkeys key...: deletes what nd.dbkeys has found. Its row declares no keys, so observers see a flush. */
void cmd_nd_dropkeys(nd_cmd *c)
{
    int rc = 0;
    for (uint32_t i = 1; i < c->argc && rc >= 0; i++)
        rc = c->argv[i].len <= ND_KEY_BYTES_MAX ? nd_store_del(c->store, c->vshard, &c->argv[i]) : 0;
    if (rc < 0)
        cmd_record_store_error(c, rc);
    else
        cmd_reply_ok(c);
}

static void cmd_nd_place(nd_cmd *c) { nd_reply_int(c->reply, (int64_t)c->place); }

/* nd.dbsize: counts each database's keys and expiring keys in this group. As in Redis, expired keys count until they
 * are deleted. */
static void cmd_nd_dbsize(nd_cmd *c)
{
    nd_reply_array(c->reply, 2 * ND_DATABASES);
    for (uint32_t db = 0; db < ND_DATABASES; db++) {
        uint64_t rows = 0, expiring = 0, expire;
        for (uint32_t v = c->vshard_first; v <= c->vshard_last; v++, expiring += expire)
            rows += nd_store_db_key_count(c->store, v, db, &expire);
        nd_reply_int(c->reply, (int64_t)rows);
        nd_reply_int(c->reply, (int64_t)expiring);
    }
}

#define TTL_VSHARDS 4u /* vShards to sample, among those with expiring keys */
#define TTL_ROWS 500u  /* rows to sample in each */

typedef struct ttls {
    int64_t now_ms, sum_ms[ND_DATABASES], rows[ND_DATABASES];
} ttls;

static void sample_ttl(void *ctx, const nd_arg *key, const nd_row *row)
{
    ttls *t = ctx;
    uint32_t db = nd_db_of_key(key);
    if (row->expire_ms == 0 || db >= ND_DATABASES)
        return;
    if (row->expire_ms - t->now_ms > INT64_MAX - t->sum_ms[db]) /* the sample is smaller instead of overflowing */
        return;
    t->sum_ms[db] += row->expire_ms - t->now_ms;
    t->rows[db]++;
}

/* nd.ttls: samples the group's keys in memory, and replies with the sum and the number of each database's TTLs. */
static void cmd_nd_ttls(nd_cmd *c)
{
    ttls t = {.now_ms = c->now_ms};
    uint32_t owned = c->vshard_last - c->vshard_first + 1, looked = 0;
    for (uint32_t i = 0; i < owned && looked < TTL_VSHARDS; i++) {
        uint32_t vshard = c->vshard_first + (uint32_t)((c->seed + i) % owned);
        uint64_t expiring = 0, expire;
        for (uint32_t db = 0; db < ND_DATABASES; db++, expiring += expire)
            nd_store_db_key_count(c->store, vshard, db, &expire);
        looked += expiring && nd_store_sample_expiring(c->store, vshard, TTL_ROWS, c->now_ms, sample_ttl, &t);
    }
    nd_reply_array(c->reply, 2 * ND_DATABASES);
    for (uint32_t db = 0; db < ND_DATABASES; db++) {
        nd_reply_int(c->reply, t.sum_ms[db]);
        nd_reply_int(c->reply, t.rows[db]);
    }
}

/* nd.dbrows db: replies with the vShard and its row count, for each of the group's vShards with rows of the
 * database. */
static void cmd_nd_dbrows(nd_cmd *c)
{
    uint32_t db = databases_arg(c, 1), found = 0;
    for (uint32_t v = c->vshard_first; v <= c->vshard_last; v++)
        found += database_row_count(c, v, db) != 0;
    nd_reply_array(c->reply, 2 * (uint64_t)found);
    for (uint32_t v = c->vshard_first; v <= c->vshard_last; v++) {
        uint64_t rows = database_row_count(c, v, db);
        if (rows) {
            nd_reply_int(c->reply, v);
            nd_reply_int(c->reply, (int64_t)rows);
        }
    }
}

/* nd.flushcost db: replies with the number of rows that nd.empty would scan in the group, or -1 if it would spare
 * some, or wait for the disk. */
static void cmd_nd_flushcost(nd_cmd *c)
{
    const uint32_t db = databases_arg(c, 1);
    int64_t rows = 0;
    for (uint32_t v = c->vshard_first; v <= c->vshard_last && rows >= 0; v++) {
        const uint64_t own = database_row_count(c, v, db), all = database_row_count(c, v, ALL_DATABASES);
        if (own > 0 && (db == 0 || db == ALL_DATABASES) && nd_store_has_table_keys(c->store, v) != 0)
            rows = -1;
        else if (own > 0 && own < all)
            rows = nd_store_vshard_has_cold_data(c->store, v) ? -1 : rows + (int64_t)all;
    }
    nd_reply_int(c->reply, rows);
}

#define RANDOM_TRIES 100 /* attempts to find a key of the right database in a shared vShard */

typedef struct first_key {
    uint32_t db;
    uint32_t len; /* length of the first key found, without its prefix */
    uint8_t key[ND_KEY_BYTES_MAX];
    bool found;
} first_key;

static void keep_first_key(void *ctx, const nd_arg *key, const nd_row *row)
{
    first_key *f = ctx;
    (void)row;
    if (f->found || nd_db_of_key(key) != f->db || nd_key_is_malformed(key))
        return;
    nd_arg name = nd_db_strip_prefix(key);
    f->found = true;
    f->len = name.len;
    memcpy(f->key, name.ptr, name.len);
}

/* Picks a random key of the database in the vShard. Returns 1 with the key in *out, or 0 if there is no live key. */
static int random_key(nd_cmd *c, uint32_t vshard, uint32_t db, first_key *out)
{
    nd_arg key;
    *out = (first_key){.db = db};
    for (uint32_t i = 0; i < RANDOM_TRIES; i++) {
        int found = nd_store_random_key(c->store, vshard, (c->seed + i) * 0x9e3779b97f4a7c15u, c->now_ms, &key);
        if (found < 1)
            return found;
        keep_first_key(out, &key, NULL);
        if (out->found)
            return 1;
    }
    uint64_t cursor = 0;
    do {
        int rows = nd_store_scan(c->store, vshard, &cursor, SCAN_ROWS_MAX, c->now_ms, keep_first_key, out);
        if (rows < 0)
            return rows;
    } while (cursor != 0 && !out->found);
    return out->found;
}

/* nd.randomkey db: replies [row count in this group, a random key or nil]. The caller weights the groups by their
 * counts. */
static void cmd_nd_randomkey(nd_cmd *c)
{
    uint32_t db = database_arg(c, 1), start = c->vshard_first, owned = c->vshard_last - c->vshard_first + 1;
    uint64_t rows = 0, here;
    for (uint32_t v = c->vshard_first; v <= c->vshard_last; v++)
        rows += database_row_count(c, v, db);
    nd_reply_array(c->reply, 2);
    nd_reply_int(c->reply, (int64_t)rows);
    uint64_t skip = rows > 0 ? c->seed % rows : 0;
    while (rows > 0 && skip >= (here = database_row_count(c, start, db))) {
        skip -= here;
        start++;
    }
    first_key *key = malloc(sizeof *key);
    ND_ASSERT(key);
    int found = 0;
    /* A vShard may hold only expired rows, so try each of them once. */
    for (uint32_t i = 0; rows > 0 && i < owned && found == 0; i++) {
        uint32_t vshard = c->vshard_first + (start - c->vshard_first + i) % owned;
        found = database_row_count(c, vshard, db) ? random_key(c, vshard, db, key) : 0;
    }
    if (found == 1)
        nd_reply_bulk(c->reply, key->key, key->len);
    else if (found < 0)
        cmd_record_store_error(c, found);
    else
        nd_reply_nil(c->reply);
    free(key);
}

/* ---- SCAN ---- */

#define SCAN_VSHARD_MASK (ND_VSHARDS - 1u)
#define SCAN_GRANULARITY (1ull << 47) /* keeps cursors within the 14 digits that Lua prints of a number */
#define SCAN_POSITION_SHIFT 29
#define SCAN_TAG_SHIFT 11
#define SCAN_LAYOUT (1u << 11)  /* inverted in the tag, so that a cursor of 0.8.0, with its finer position, restarts */
#define SCAN_EXACT (1ull << 53) /* a flag in a request's cursor (see cmd_nd_scan); older versions ignore it */
#define SCAN_HIDDEN_MAX 4096u   /* extra rows per call that may be skipped as ONCE replies or expired */
#define SCAN_ROWS_STEP 256u     /* rows between checks of the reply's size */
#define SCAN_REPLY_BYTES_MAX (1u << 20)
#define SCAN_PATTERN_BYTES_MAX 1024u
#define SCAN_WORK_MAX (1u << 26) /* per call: a key may cost its length times that of the pattern */
#define SLOT_ANY UINT32_MAX

typedef struct scan {
    nd_reply *reply;
    const nd_arg *pattern; /* NULL = all */
    const nd_arg *type;    /* NULL = all */
    uint32_t slot;         /* SLOT_ANY = all */
    uint32_t db;
    uint64_t count;
    uint64_t seen, matched, work;
    bool met_family; /* the current step of a slot scan has seen a key that belongs to a key family */
} scan;

/* A slot's keys may be in any vShard that holds keys of families. To pass over the others quickly, this remembers how far each
 * vShard was found to have none. It holds as long as the vShard's state hash is the same. */
typedef struct family_free {
    const nd_store *store;
    uint64_t state_hash, position;
    bool whole;
} family_free;
static family_free without_families[ND_VSHARDS];

static bool parse_scan_options(nd_cmd *c, scan *s)
{
    for (uint32_t i = 2; i < c->argc; i += 2) {
        const nd_arg *value = &c->argv[i + 1];
        int64_t number;
        if (i + 1 == c->argc) {
            nd_reply_error(c->reply, ERR_SYNTAX);
            return false;
        } else if (cmd_is_word(&c->argv[i], "match")) {
            s->pattern = value;
        } else if (cmd_is_word(&c->argv[i], "type")) {
            s->type = value;
        } else if (cmd_is_word(&c->argv[i], "nd.db")) {
            s->db = database_arg(c, i + 1);
        } else if (cmd_is_word(&c->argv[i], "count") || cmd_is_word(&c->argv[i], "nd.slot")) {
            bool count = cmd_is_word(&c->argv[i], "count");
            if (!cmd_parse_int(c, value, &number))
                return false;
            if (number < (count ? 1 : 0) || (!count && number >= ND_SLOTS)) {
                nd_reply_error(c->reply, ERR_SYNTAX);
                return false;
            }
            if (count)
                s->count = (uint64_t)number < SCAN_ROWS_MAX ? (uint64_t)number : SCAN_ROWS_MAX;
            else
                s->slot = (uint32_t)number;
        } else {
            nd_reply_error(c->reply, ERR_SYNTAX);
            return false;
        }
    }
    if (s->pattern != NULL && s->pattern->len > SCAN_PATTERN_BYTES_MAX) {
        nd_reply_non_redis_error(c->reply, "ERR patterns have at most 1024 bytes here");
        return false;
    }
    return true;
}

static void collect_key_if_scan_matches(void *ctx, const nd_arg *key, const nd_row *row)
{
    scan *s = ctx;
    s->met_family |= s->slot != SLOT_ANY && nd_key_family_of(key->ptr, key->len, &(nd_arg){0});
    if (nd_db_of_key(key) != s->db || nd_key_is_malformed(key))
        return;
    s->seen++;
    if (s->type != NULL && !cmd_is_type(s->type, row->type))
        return;
    if (s->slot != SLOT_ANY && nd_hash_slot(key->ptr, key->len) != s->slot)
        return;
    nd_arg name = nd_db_strip_prefix(key);
    s->work += s->pattern != NULL ? (uint64_t)s->pattern->len * name.len : 0;
    if (s->pattern != NULL && !cmd_glob(s->pattern->ptr, s->pattern->len, name.ptr, name.len))
        return;
    nd_reply_bulk(s->reply, name.ptr, name.len);
    s->matched++;
}

/* Returns the cursor bits for a position in a vShard. They include the store's tag, except at the vShard's start. */
static uint64_t encode_cursor_position(const nd_cmd *c, uint64_t hash)
{
    const uint64_t tag =
        (nd_store_scan_cursor_tag(c->store) >> SCAN_TAG_SHIFT & ~(uint64_t)SCAN_VSHARD_MASK) ^ SCAN_LAYOUT;
    return hash ? hash / SCAN_GRANULARITY << SCAN_POSITION_SHIFT | tag : 0;
}

static uint64_t decode_cursor_position(uint64_t cursor) { return (cursor >> SCAN_POSITION_SHIFT) * SCAN_GRANULARITY; }

/* Whether another store issued the cursor, so that its position means nothing here. */
static bool is_cursor_of_other_store(const nd_cmd *c, uint64_t cursor)
{
    return (cursor & (SCAN_EXACT - 1) & ~(uint64_t)SCAN_VSHARD_MASK) !=
           encode_cursor_position(c, decode_cursor_position(cursor));
}

static bool may_hold_slot(const nd_cmd *c, uint32_t vshard, uint32_t slot)
{
    if (slot == SLOT_ANY || vshard == nd_vshard_of_slot(slot))
        return true;
    family_free *known = &without_families[vshard];
    const uint64_t state_hash = nd_store_hash(c->store, vshard);
    if (known->store != c->store || known->state_hash != state_hash)
        *known = (family_free){.store = c->store, .state_hash = state_hash};
    return nd_family_rule_count() && !known->whole;
}

static bool may_match_pattern(const nd_cmd *c, uint32_t vshard, const scan *s)
{
    return s->pattern == NULL || s->db != 0 || nd_store_may_match_pattern(c->store, vshard, s->pattern);
}

/* Records that no key between two scan positions belongs to a key family. `to` is 0 for the vShard's end. */
static void record_range_without_key_families(uint32_t vshard, uint64_t from, uint64_t to)
{
    if (from > without_families[vshard].position)
        return;
    without_families[vshard].position = to;
    without_families[vshard].whole = to == 0;
}

/* Examines rows from cursor on, in bounded steps; returns the next cursor, or 0 after the very last vShard. */
static uint64_t scan_keys_from_cursor(nd_cmd *c, scan *s, uint64_t cursor)
{
    uint32_t vshard = (uint32_t)(cursor & SCAN_VSHARD_MASK);
    uint64_t hash = is_cursor_of_other_store(c, cursor) ? 0 : decode_cursor_position(cursor);
    uint64_t examined = 0;
    size_t stop_len = c->reply->len + SCAN_REPLY_BYTES_MAX;
    uint32_t step_max = s->pattern != NULL ? 1 + 4 * SCAN_PATTERN_BYTES_MAX / (s->pattern->len + 1) : SCAN_ROWS_STEP;
    if (step_max > SCAN_ROWS_STEP)
        step_max = SCAN_ROWS_STEP;
    if (vshard < c->vshard_first) {
        vshard = c->vshard_first;
        hash = 0;
    }
    while (vshard <= c->vshard_last && s->seen < s->count && examined < s->count + SCAN_HIDDEN_MAX &&
           c->reply->len < stop_len && s->work < SCAN_WORK_MAX) {
        if (database_row_count(c, vshard, s->db) == 0 || !may_hold_slot(c, vshard, s->slot) ||
            !may_match_pattern(c, vshard, s)) {
            vshard++;
            hash = 0;
            continue;
        }
        uint64_t left = s->count - s->seen;
        uint32_t step = left < step_max ? (uint32_t)left : step_max;
        const uint64_t from = hash;
        s->met_family = false;
        int rows = nd_store_scan_coarsely(c->store, vshard, &hash, SCAN_GRANULARITY, step, c->now_ms,
                                          collect_key_if_scan_matches, s);
        if (rows < 0) {
            cmd_record_store_error(c, rows);
            return 0;
        }
        if (s->slot != SLOT_ANY && vshard != nd_vshard_of_slot(s->slot) && !s->met_family)
            record_range_without_key_families(vshard, from, hash);
        examined += (uint64_t)rows;
        s->work +=
            step_max < SCAN_ROWS_STEP ? SCAN_WORK_MAX / 64 : 0; /* a step may examine rows that it does not return */
        vshard += hash == 0;
    }
    return vshard == ND_VSHARDS ? 0 : encode_cursor_position(c, hash) | vshard;
}

/* nd.scan cursor [MATCH p] [COUNT n] [TYPE t] [nd.slot n] [nd.db n]: [next cursor, keys] over the vShards of one group.
 * A cursor is a vShard (low 10 bits), the store's tag (19 bits) and a position in the vShard (17 bits); after the
 * group's last vShard it names the next one, of another group. A cursor of a vShard before this group's begins at its
 * first. With the tag of another store the vShard restarts, so no key is lost and some come twice. A caller that must
 * not get a key twice adds SCAN_EXACT, and gets ND_SCAN_RESTART_TEXT instead. */
static void cmd_nd_scan(nd_cmd *c)
{
    scan s = {.reply = c->reply, .slot = SLOT_ANY, .count = 10};
    uint64_t cursor;
    if (!nd_parse_u64(c->argv[1].ptr, c->argv[1].len, &cursor)) {
        nd_reply_error(c->reply, "ERR invalid cursor");
        return;
    }
    if (!parse_scan_options(c, &s))
        return;
    if ((cursor & SCAN_EXACT) && is_cursor_of_other_store(c, cursor)) {
        nd_reply_error(c->reply, ND_SCAN_RESTART_TEXT);
        return;
    }
    /* The keys are written first and moved to make room for their number, which is known last. */
    size_t at = c->reply->len;
    cursor = scan_keys_from_cursor(c, &s, cursor);
    char head[64], text[24];
    int text_len = snprintf(text, sizeof text, "%llu", (unsigned long long)cursor);
    int head_len =
        snprintf(head, sizeof head, "*2\r\n$%d\r\n%s\r\n*%llu\r\n", text_len, text, (unsigned long long)s.matched);
    nd_reply_reserve(c->reply, (size_t)head_len);
    memmove(c->reply->buf + at + head_len, c->reply->buf + at, c->reply->len - at);
    memcpy(c->reply->buf + at, head, (size_t)head_len);
    c->reply->len += (size_t)head_len;
}

/* ---- connection ---- */

static void cmd_ping(nd_cmd *c)
{
    if (c->argc > 2)
        nd_reply_error(c->reply, "ERR wrong number of arguments for 'ping' command");
    else if (c->argc == 2)
        nd_reply_bulk(c->reply, c->argv[1].ptr, c->argv[1].len);
    else
        nd_reply_raw(c->reply, "+PONG\r\n", 7);
}

static void cmd_echo(nd_cmd *c) { nd_reply_bulk(c->reply, c->argv[1].ptr, c->argv[1].len); }

const nd_cmd_reg nd_cmds_node[] = {
    {"nd_expire", cmd_nd_expire},
    {"nd_flush", cmd_nd_flush},
    {"nd_free", cmd_nd_free},
    {"nd_flushdb", cmd_nd_flushdb},
    {"nd_dropdb", cmd_nd_dropdb},
    {"nd_dbkeys", cmd_nd_dbkeys},
    {"nd_dropkeys", cmd_nd_dropkeys},
    {"nd_empty", cmd_nd_empty},
    {"nd_dbrows", cmd_nd_dbrows},
    {"nd_flushcost", cmd_nd_flushcost},
    {"nd_dbsize", cmd_nd_dbsize},
    {"nd_place", cmd_nd_place},
    {"nd_ttls", cmd_nd_ttls},
    {"nd_randomkey", cmd_nd_randomkey},
    {"nd_scan", cmd_nd_scan},
    {"ping", cmd_ping},
    {"echo", cmd_echo},
    {"nd_time", cmd_nd_time},
    {"nd_split", cmd_nd_time}, /* a stub like nd.time: the engine applies it, and no row changes */
    {NULL, NULL},
};
