/* cmd_records.c: nd.records returns keys as dump.rdb records, in bounded parts that Python joins into a file. */
#include "base/database.h"
#include "commands/cmd_node.h"
#include "commands/rdb/dump.h"
#include "commands/rdb/rdb.h"
#include "commands/typed.h"

#define STEP_BYTES_MAX (16u << 20) /* if a step's values exceed this, its rows are taken one by one */
#define VALUE_BYTES_MAX (1u << 30) /* lengths of replies have 32 bits */
#define OP_EXPIRE_MS 0xFC
#define OP_SELECT 0xFE

typedef struct keys { /* copies of one step's keys: u32 length, key, … */
    uint8_t *bytes;
    size_t len, cap;
} keys;

static void collect_key(void *ctx, const nd_arg *key, const nd_row *row)
{
    keys *k = ctx;
    (void)row;
    if (k->cap - k->len < 4 + (size_t)key->len) {
        k->cap = 2 * k->cap + 4 + key->len;
        k->bytes = realloc(k->bytes, k->cap);
        ND_ASSERT(k->bytes);
    }
    memcpy(k->bytes + k->len, &key->len, 4);
    memcpy(k->bytes + k->len + 4, key->ptr, key->len);
    k->len += 4 + (size_t)key->len;
}

typedef struct part {
    nd_reply records, value; /* `value` is a scratch buffer */
    int64_t keys, left_out;  /* left_out: keys of types that Redis stores differently */
    uint32_t db;             /* the last record's database; ND_DATABASES = none */
    uint32_t paged;          /* collections with pages */
    bool has_entries;        /* each record is part of an entry (cmd_records_put_entry) */
} part;

bool cmd_records_include_type(uint8_t type)
{
    return !cmd_is_series(type) && type != ND_TYPE_VECTORS && type != ND_TYPE_GRAPH && type != ND_TYPE_BLOOM;
}

/* Writes the dump.rdb record of the key one->argv[1]. */
static void put_record(nd_cmd *one, part *p)
{
    nd_row row;
    const nd_arg *key = &one->argv[1];
    const uint32_t db = nd_db_of_key(key);
    const nd_arg name = nd_db_strip_prefix(key);
    if (nd_key_is_hidden(key) || cmd_lookup_no_touch(one, key, &row) != 1)
        return;
    p->paged += cmd_row_has_pages(&row);
    if (!cmd_records_include_type(row.type)) {
        p->left_out++;
        if (p->has_entries)
            cmd_errorf(one, "ERR a dump cannot hold the key %.*s of type %s: use nodedb-node backup",
                       (int)(name.len < 64 ? name.len : 64), name.ptr, cmd_type_name(row.type));
        return;
    }
    const int64_t expire_ms = row.expire_ms;
    p->value.len = 0;
    if (!dump_value(one, &row, &p->value, false, VALUE_BYTES_MAX))
        return;
    if (p->value.len >= VALUE_BYTES_MAX) {
        cmd_errorf(one, "ERR the key %.*s has more than 1 GiB", (int)(name.len < 256 ? name.len : 256), name.ptr);
        return;
    }
    if (db != p->db) {
        nd_reply_raw(&p->records, &(uint8_t){OP_SELECT}, 1);
        nd_rdb_put_length(&p->records, db);
        p->db = db;
    }
    if (expire_ms) {
        nd_reply_raw(&p->records, &(uint8_t){OP_EXPIRE_MS}, 1);
        nd_reply_raw(&p->records, &expire_ms, sizeof expire_ms);
    }
    nd_reply_raw(&p->records, p->value.buf, 1);
    nd_rdb_put_string(&p->records, name.ptr, name.len);
    nd_reply_raw(&p->records, p->value.buf + 1, p->value.len - 1);
    p->keys++;
}

/* Writes the entry of the key one->argv[1]. */
static void put_entry(nd_cmd *one, part *p, bool dumps)
{
    const nd_arg *key = &one->argv[1];
    const nd_arg name = nd_db_strip_prefix(key);
    nd_row row;
    if (nd_key_is_hidden(key))
        return;
    nd_reply_raw(&p->records, &(uint8_t){(uint8_t)nd_db_of_key(key)}, 1);
    nd_reply_raw(&p->records, &name.len, 4);
    nd_reply_raw(&p->records, name.ptr, name.len);
    nd_reply_raw(&p->records, &(uint32_t){0}, 4);
    const size_t begun = p->records.len;
    p->db = ND_DATABASES; /* any record may be left out, so each selects its database */
    if (dumps)
        put_record(one, p);
    else if (cmd_lookup_no_touch(one, key, &row) == 1)
        nd_reply_raw(&p->records, "1", 1);
    const uint32_t len = (uint32_t)(p->records.len - begun);
    memcpy(p->records.buf + begun - 4, &len, 4);
}

void cmd_records_put_entry(nd_cmd *c, const nd_arg *key, bool dumps, nd_reply *out)
{
    const nd_arg argv[2] = {{(const uint8_t *)"dump", 4}, *key};
    part p = {.records = *out, .has_entries = true};
    nd_cmd one = *c;
    one.argv = argv;
    one.argc = 2;
    nd_reply_init(&p.value);
    put_entry(&one, &p, dumps);
    nd_reply_free(&p.value);
    *out = p.records;
    c->stopped = one.stopped;
    c->fatal = one.fatal;
}

/* Writes some rows of a vShard from *hash on. Returns false, and writes nothing, if they are too large together. */
static bool write_record_batch(nd_cmd *c, part *p, uint32_t vshard, uint64_t *hash, uint32_t rows_max)
{
    keys k = {0};
    const part before = *p;
    const uint64_t from = *hash;
    bool fits = true;
    const int rows = nd_store_scan(c->store, vshard, hash, rows_max, c->now_ms, collect_key, &k);
    if (rows < 0)
        cmd_record_store_error(c, rows);
    for (size_t at = 0; at < k.len && fits && !cmd_stopped(c);) {
        nd_arg argv[2] = {c->argv[0], {k.bytes + at + 4, 0}};
        memcpy(&argv[1].len, k.bytes + at, 4);
        at += 4 + (size_t)argv[1].len;
        nd_cmd one = *c;
        one.vshard = vshard;
        one.argv = argv;
        one.argc = 2;
        if (p->has_entries)
            put_entry(&one, p, true);
        else
            put_record(&one, p);
        c->stopped = one.stopped;
        c->fatal = one.fatal;
        fits = rows_max == 1 || at == k.len || p->records.len - before.records.len < STEP_BYTES_MAX;
    }
    free(k.bytes);
    if (fits)
        return true;
    *hash = from;
    p->records.len = before.records.len;
    p->keys = before.keys;
    p->left_out = before.left_out;
    p->db = before.db;
    return false;
}

/* nd.records vshard hash [ENTRIES]: [next vShard, next hash, keys, keys left out, records] of one group. A next vShard
 * beyond the group marks the end. A hash other than 0 carries the store's tag: another store refuses it, as it would skip some
 * keys and repeat others. */
void cmd_nd_records(nd_cmd *c)
{
    part p = {.db = ND_DATABASES, .has_entries = c->argc > 3};
    uint64_t vshard = 0, hash = 0;
    uint32_t steps = 0;
    char text[24];
    if (!nd_parse_u64(cmd_arg(c, 1)->ptr, cmd_arg(c, 1)->len, &vshard) ||
        !nd_parse_u64(cmd_arg(c, 2)->ptr, cmd_arg(c, 2)->len, &hash) || vshard < c->vshard_first)
        cmd_error(c, ERR_SYNTAX);
    const uint64_t tag = nd_store_scan_cursor_tag(c->store);
    if (hash && (hash & ND_SCAN_FREE_BITS) != tag)
        cmd_error(c, ND_SCAN_RESTART_TEXT);
    nd_reply_init(&p.records);
    nd_reply_init(&p.value);
    while (!cmd_stopped(c) && vshard <= c->vshard_last && p.records.len < ND_RECORDS_PART_BYTES &&
           p.paged < ND_RECORDS_PART_PAGED && steps++ < ND_RECORDS_PART_ROWS / ND_RECORDS_STEP_ROWS) {
        if (!write_record_batch(c, &p, (uint32_t)vshard, &hash, ND_RECORDS_STEP_ROWS))
            write_record_batch(c, &p, (uint32_t)vshard, &hash, 1);
        vshard += hash == 0;
    }
    const int text_len = snprintf(text, sizeof text, "%llu", (unsigned long long)(hash ? hash | tag : 0));
    cmd_reply_array(c, 5);
    cmd_reply_int(c, (int64_t)vshard);
    cmd_reply_bulk(c, &(nd_arg){(const uint8_t *)text, (uint32_t)text_len});
    cmd_reply_int(c, p.keys);
    cmd_reply_int(c, p.left_out);
    cmd_reply_bulk(c, &(nd_arg){p.records.buf, (uint32_t)p.records.len});
    nd_reply_free(&p.records);
    nd_reply_free(&p.value);
}

const nd_cmd_reg nd_cmds_records[] = {{"nd_records", cmd_nd_records}, {NULL, NULL}};
