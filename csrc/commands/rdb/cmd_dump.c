/* cmd_dump.c: DUMP and RESTORE: one value in the form of Redis's dumps (rdb.h), followed by a version and a
 * checksum. */
#include "base/crc64.h"
#include "commands/hash.h"
#include "commands/old_entries.h"
#include "commands/rdb/bloom.h"
#include "commands/rdb/dump.h"
#include "commands/rdb/outline.h"
#include "commands/rdb/series.h"
#include "commands/rdb/stream.h"
#include "commands/rdb/vset.h"
#include "commands/series/index.h"
#include "commands/series/rules.h"
#include "commands/zset.h"
#include "json/json.h"

#define FOOTER_BYTES 10 /* u16 version, u64 checksum of all before it */

/* ---- DUMP ---- */

/* Writes a hash with field expiry. Times are relative to the earliest, which is 1. Expired fields are left out. */
static void write_hash_with_expiry(nd_cmd *c, nd_reply *to, size_t bytes_max)
{
    nd_coll h;
    nd_walker w;
    nd_elem e;
    cmd_open_coll(c, 1, ND_TYPE_HASH, &h);
    const uint64_t n = nd_coll_count(&h);
    int64_t first = INT64_MAX;
    nd_walker_begin(&w, &h, ND_TREE_MAIN, 0, n, false);
    while (nd_walker_next(&w, &e)) {
        const int64_t time_ms = hash_strip_expiry(&h, &e);
        first = time_ms > c->now_ms && time_ms < first ? time_ms : first;
    }
    nd_walker_end(&w);
    const bool timed = first != INT64_MAX; /* otherwise use the plain form, which older Redis reads too */
    const uint8_t form = timed ? RDB_HASH_WITH_TIMES : RDB_HASH;
    nd_reply_raw(to, &form, 1);
    if (timed)
        nd_reply_raw(to, &first, sizeof first);
    nd_rdb_put_length(to, hash_count(&h, c->now_ms));
    nd_walker_begin(&w, &h, ND_TREE_MAIN, 0, n, false);
    while (to->len < bytes_max && nd_walker_next(&w, &e)) {
        const int64_t time_ms = hash_strip_expiry(&h, &e);
        if (time_ms && time_ms <= c->now_ms)
            continue;
        if (timed)
            nd_rdb_put_length(to, time_ms ? (uint64_t)(time_ms - first) + 1 : 0);
        nd_rdb_put_string(to, e.key.ptr, e.key.len);
        nd_rdb_put_string(to, e.val.ptr, e.val.len);
    }
    nd_walker_end(&w);
}

static void put_elements(nd_cmd *c, nd_reply *to, uint8_t type, size_t bytes_max)
{
    static const uint8_t forms[] = {
        [ND_TYPE_HASH] = RDB_HASH, [ND_TYPE_SET] = RDB_SET, [ND_TYPE_ZSET] = RDB_ZSET, [ND_TYPE_LIST] = RDB_LIST};
    nd_coll h;
    cmd_open_coll(c, 1, type, &h);
    uint64_t n = nd_coll_count(&h);
    nd_walker w;
    nd_elem e;
    nd_reply_raw(to, &forms[type], 1);
    nd_rdb_put_length(to, n);
    nd_walker_begin(&w, &h, ND_TREE_MAIN, 0, n, false);
    while (to->len < bytes_max && nd_walker_next(&w, &e)) {
        uint32_t skip = type == ND_TYPE_ZSET ? SCORE_BYTES : 0;
        nd_rdb_put_string(to, e.key.ptr + skip, e.key.len - skip);
        double score = type == ND_TYPE_ZSET ? score_decode(e.key.ptr) : 0;
        if (type == ND_TYPE_ZSET)
            nd_reply_raw(to, &score, sizeof score);
        else if (type == ND_TYPE_HASH)
            nd_rdb_put_string(to, e.val.ptr, e.val.len);
    }
    nd_walker_end(&w);
}

static void put_document(nd_reply *to, const uint8_t *value)
{
    const json_style style = {0};
    json_bytes text = {.max = ND_ENTRY_BYTES_MAX};
    json_print(value, &text, &style, 0);
    nd_rdb_put_json(to, text.p, (uint32_t)text.len);
    json_free(&text);
}

/* Returns false for a hash whose fields have all expired, but which is not deleted yet. */
static bool has_unexpired_content(nd_cmd *c, const nd_row *row)
{
    nd_coll h;
    return row->type != ND_TYPE_TIMED || (hash_open(&h, c->store, c->vshard, &c->argv[1], c->now_ms, &c->fatal) == 1 &&
                                          hash_count(&h, c->now_ms) > 0);
}

bool dump_value(nd_cmd *c, const nd_row *row, nd_reply *to, bool exact, size_t bytes_max)
{
    if (!has_unexpired_content(c, row))
        return false;
    if (row->type == ND_TYPE_STRING) {
        nd_reply_raw(to, &(uint8_t){RDB_STRING}, 1);
        nd_rdb_put_string(to, row->val, row->len);
    } else if (row->type == ND_TYPE_STREAM) {
        stream s;
        stream_open(c, 1, &s);
        rdb_stream_write(to, &s, exact, bytes_max);
    } else if (row->type == ND_TYPE_JSON) {
        put_document(to, row->val);
    } else if (row->type == ND_TYPE_TIMED) {
        write_hash_with_expiry(c, to, bytes_max);
    } else if (cmd_is_series(row->type)) {
        series s;
        series_open(c, 1, &s);
        nd_reply_raw(to, &(uint8_t){RDB_MODULE}, 1);
        rdb_series_write(to, &s, false, bytes_max);
    } else if (row->type == ND_TYPE_VECTORS) {
        nd_coll h;
        cmd_open_coll(c, 1, ND_TYPE_VECTORS, &h);
        nd_reply_raw(to, &(uint8_t){RDB_MODULE}, 1);
        rdb_vset_write(to, &h, bytes_max);
    } else if (row->type == ND_TYPE_BLOOM) {
        nd_reply_raw(to, &(uint8_t){RDB_MODULE}, 1);
        rdb_bloom_write(c, 1, to, bytes_max);
    } else {
        put_elements(c, to, row->type, bytes_max);
    }
    return true;
}

/* Adds the version and the checksum, and replies with the whole. */
static void reply_dump(nd_cmd *c, nd_reply *value)
{
    nd_reply_raw(value, &(uint16_t){ND_RDB_VERSION}, 2);
    uint64_t crc = nd_crc64(0, value->buf, value->len);
    nd_reply_raw(value, &crc, 8);
    if (value->len > ND_ENTRY_BYTES_MAX - 1024)
        cmd_refuse(c, ERR_DUMP_TOO_LARGE);
    cmd_reply_bulk(c, &(nd_arg){value->buf, (uint32_t)value->len});
}

static void dump_key(nd_cmd *c, bool exact)
{
    nd_row row;
    nd_reply value;
    int found = cmd_lookup_no_touch(c, &c->argv[1], &row);
    nd_reply_init(&value);
    if (found == 1 && row.type == ND_TYPE_GRAPH)
        cmd_refuse(c, ERR_GRAPH_STAYS);
    else if (found == 1 && dump_value(c, &row, &value, exact, ND_ENTRY_BYTES_MAX))
        reply_dump(c, &value);
    else if (found >= 0)
        cmd_reply_nil(c);
    nd_reply_free(&value);
}

static void cmd_dump(nd_cmd *c) { dump_key(c, false); }

/* Replies with the key's expiry time, or 0. Returns true if the key is a series with rules. */
static bool begin_copy_reply(nd_cmd *c)
{
    nd_row row;
    const int found = cmd_lookup_no_touch(c, &c->argv[1], &row);
    nd_reply_int(c->reply, found == 1 ? row.expire_ms : 0);
    return found == 1 && cmd_is_series(row.type) && series_has_rules(c->store, c->vshard, &c->argv[1], c->now_ms);
}

static bool try_reply_outline(nd_cmd *c)
{
    uint32_t bytes_max;
    if (c->argc < 4 || c->argv[3].len != sizeof bytes_max)
        return false;
    memcpy(&bytes_max, c->argv[3].ptr, sizeof bytes_max);
    return (c->argc > 4 && reply_outline_if_large_row(c, bytes_max)) || reply_outline_if_large_collection(c, bytes_max);
}

/* nd.copy key version [bytes_max [sparse]]: replies with the expiry time, and then as DUMP does, or with an outline
 * (outline.h) if the key is a collection of more than bytes_max, a u32. With a fifth argument, so does a string or document.
 * The version is for groups/txn/locks.c; "w" in its place means that the copy may be written back. */
static void cmd_nd_copy(nd_cmd *c)
{
    if (begin_copy_reply(c) && c->argv[2].len == 1)
        cmd_error(c, ERR_RULES_STAY);
    else if (!try_reply_outline(c))
        dump_key(c, true);
}

/* nd.borrow key version …: as nd.copy, but the dump of a series has its rules. Only a private store restores such a dump. */
static void cmd_nd_borrow(nd_cmd *c)
{
    series s;
    nd_reply value;
    const bool has_rules = begin_copy_reply(c);
    if (try_reply_outline(c))
        return;
    if (!has_rules) {
        dump_key(c, true);
        return;
    }
    series_open(c, 1, &s);
    nd_reply_init(&value);
    nd_reply_raw(&value, &(uint8_t){RDB_MODULE}, 1);
    rdb_series_write(&value, &s, true, ND_ENTRY_BYTES_MAX);
    reply_dump(c, &value);
    nd_reply_free(&value);
}

/* ---- RESTORE ---- */

typedef struct restored_value { /* elements as they are read */
    uint32_t type;
    bag keys;       /* unique fields or members; unused for lists */
    nd_reply bytes; /* values of fields; elements of lists; a string */
    size_t *ends;
    uint32_t n, cap;
    bool large, twice, long_member;
    bool timed; /* some fields have an expiry time */
    json_bytes document;
} restored_value;

static void append_restored_string(restored_value *r, const nd_arg *value)
{
    if (r->n == r->cap) {
        r->cap = r->cap ? 2 * r->cap : 64;
        r->ends = realloc(r->ends, r->cap * sizeof *r->ends);
        ND_ASSERT(r->ends);
    }
    if (value)
        nd_reply_raw(&r->bytes, value->ptr, value->len);
    r->ends[r->n++] = r->bytes.len;
}

static bool collect_element(void *ctx, const nd_arg *a, const nd_arg *b, double score)
{
    restored_value *r = ctx;
    bool added = true;
    if (r->type == ND_TYPE_STRING || r->type == ND_TYPE_LIST || r->type == ND_TYPE_JSON) {
        append_restored_string(r, a);
    } else {
        bag_item *item = bag_add(&r->keys, a, &added);
        item->score = score;
        append_restored_string(r, r->type == ND_TYPE_HASH ? b : NULL);
        r->timed |= r->type == ND_TYPE_HASH && score > 0;
    }
    r->twice |= !added;
    r->long_member |= (r->type == ND_TYPE_ZSET || r->timed) && a->len > ND_SORTED_KEY_BYTES_MAX - SCORE_BYTES;
    r->large |= r->bytes.len + r->keys.len > ND_ENTRY_BYTES_MAX;
    return !r->twice && !r->large;
}

static void restored_free(restored_value *r)
{
    bag_free(&r->keys);
    nd_reply_free(&r->bytes);
    json_free(&r->document);
    free(r->ends);
}

static nd_arg restored_string_at(const restored_value *r, uint32_t i)
{
    size_t from = i ? r->ends[i - 1] : 0;
    return (nd_arg){r->bytes.buf + from, (uint32_t)(r->ends[i] - from)};
}

/* Stores the hash without the fields that have expired meanwhile. */
static void store_hash_with_expiry(nd_cmd *c, const restored_value *r)
{
    nd_elem *elems = calloc(r->n + 1, sizeof *elems);
    int64_t *times = calloc(r->n + 1, sizeof *times);
    uint64_t n = 0;
    ND_ASSERT(elems && times);
    for (uint32_t i = 0; i < r->n; i++) {
        times[n] = (int64_t)r->keys.v[i].score;
        if (times[n] && times[n] <= c->now_ms)
            continue;
        elems[n++] = (nd_elem){.key = bag_member(&r->keys, &r->keys.v[i]), .val = restored_string_at(r, i)};
    }
    hash_build(c, elems, times, n, 0);
    hash_schedule_expiry(c, &c->argv[1]);
    free(elems);
    free(times);
}

/* Whether this type is restored straight from the dump, without collecting its elements first. */
static bool is_restored_directly(uint32_t type)
{
    return type == ND_TYPE_STREAM || type == ND_TYPE_SERIES || type == ND_TYPE_VECTORS || type == ND_TYPE_BLOOM;
}

/* Stores the restored value, replacing the key's. */
static void store_restored_value(nd_cmd *c, restored_value *r, int64_t expire_ms)
{
    if (is_restored_directly(r->type)) {
        const nd_arg *dump = &c->argv[3];
        if (r->type == ND_TYPE_STREAM)
            rdb_stream_store(c, 1, dump->ptr[0], dump->ptr + 1, dump->len - FOOTER_BYTES - 1);
        else if (r->type == ND_TYPE_VECTORS)
            rdb_vset_store(c, 1, dump->ptr + 1, dump->len - FOOTER_BYTES - 1);
        else if (r->type == ND_TYPE_BLOOM)
            rdb_bloom_store(c, 1, dump->ptr + 1, dump->len - FOOTER_BYTES - 1);
        else
            rdb_series_store(c, 1, dump->ptr + 1, dump->len - FOOTER_BYTES - 1);
        if (expire_ms && !cmd_stopped(c))
            cmd_set_expiry(c, &c->argv[1], expire_ms);
        series_index_add(c, &c->argv[1]);
        return;
    }
    if (r->type == ND_TYPE_STRING) {
        nd_arg value = restored_string_at(r, 0);
        cmd_put(c, &c->argv[1], value.ptr, value.len, expire_ms);
        return;
    }
    if (r->type == ND_TYPE_JSON) {
        int rc = nd_store_put(c->store, c->vshard, &c->argv[1], ND_TYPE_JSON, r->document.p, (uint32_t)r->document.len,
                              expire_ms);
        if (rc < 0)
            cmd_record_store_error(c, rc);
        return;
    }
    nd_coll to = cmd_coll_new(c, 1, (uint8_t)r->type);
    if (r->type == ND_TYPE_ZSET) {
        bag_sort(&r->keys);
        bag_store_at_key(&r->keys, &to);
    } else if (r->timed) {
        store_hash_with_expiry(c, r);
    } else {
        nd_elem *elems = calloc(r->n + 1, sizeof *elems);
        ND_ASSERT(elems);
        for (uint32_t i = 0; i < r->n; i++) {
            nd_arg value = restored_string_at(r, i);
            if (r->type == ND_TYPE_LIST)
                elems[i].key = value;
            else
                elems[i] = (nd_elem){.key = bag_member(&r->keys, &r->keys.v[i]), .val = value};
        }
        nd_coll_build(&to, elems, r->n);
        free(elems);
    }
    if (expire_ms && !cmd_stopped(c))
        cmd_set_expiry(c, &c->argv[1], expire_ms);
}

/* Parses a dumped document's JSON text. */
static bool read_document(restored_value *r)
{
    char error[JSON_ERROR_CHARS];
    nd_arg text = r->n ? restored_string_at(r, 0) : (nd_arg){0};
    return json_parse(&text, &r->document, error) && r->document.len <= JSON_BYTES_MAX;
}

/* Reads the dump in argv[3], if it is intact and its version is known. */
static void read_value(nd_cmd *c, restored_value *r)
{
    const nd_arg *dump = &c->argv[3];
    uint16_t version = UINT16_MAX;
    uint64_t crc = 0;
    if (dump->len > FOOTER_BYTES) {
        memcpy(&version, dump->ptr + dump->len - FOOTER_BYTES, 2);
        memcpy(&crc, dump->ptr + dump->len - 8, 8);
    }
    if (!nd_rdb_supports_version(version) || (version == 15 && old_entry_predates_rdb_15(c->level)) ||
        crc != nd_crc64(0, dump->ptr, dump->len - 8)) {
        cmd_error(c, "ERR DUMP payload version or checksum are wrong");
        return;
    }
    const char *unsupported = old_entry_predates_rdb_15(c->level) ? NULL : nd_rdb_unsupported_type_name(dump->ptr[0]);
    if (unsupported && version > ND_RDB_VERSION) {
        char text[96];
        snprintf(text, sizeof text, "ERR the payload is %s, which the node cannot read", unsupported);
        cmd_refuse(c, text);
        return;
    }
    r->type = nd_rdb_row_type(dump->ptr[0]);
    int64_t size = dump->len - FOOTER_BYTES - 1;
    int64_t taken = -EBADMSG;
    if (dump->ptr[0] == RDB_MODULE && rdb_is_series(dump->ptr + 1, (uint64_t)size)) {
        r->type = ND_TYPE_SERIES;
        taken = rdb_series_measure(dump->ptr + 1, (uint64_t)size, c->vshard == ND_VSHARD_PRIVATE);
    } else if (dump->ptr[0] == RDB_MODULE && rdb_is_vset(dump->ptr + 1, (uint64_t)size)) {
        r->type = ND_TYPE_VECTORS;
        taken = rdb_vset_measure(dump->ptr + 1, (uint64_t)size);
    } else if (dump->ptr[0] == RDB_MODULE && rdb_is_bloom(dump->ptr + 1, (uint64_t)size) &&
               !old_entry_refuses_bloom(c->level)) {
        r->type = ND_TYPE_BLOOM;
        taken = rdb_bloom_measure(dump->ptr + 1, (uint64_t)size);
    } else if (r->type == ND_TYPE_STREAM)
        taken = rdb_stream_measure(c, dump->ptr[0], dump->ptr + 1, (uint64_t)size, &r->large);
    else if (r->type)
        taken = nd_rdb_read(dump->ptr[0], dump->ptr + 1, (uint64_t)size, collect_element, r);
    if (taken == size && r->type == ND_TYPE_JSON && !r->large && !read_document(r))
        taken = -EBADMSG;
    if (r->large)
        cmd_refuse(c, ERR_DUMP_TOO_LARGE);
    else if (r->long_member)
        cmd_refuse(c, ERR_MEMBER_TOO_LONG);
    else if (taken != size || r->twice || (r->n == 0 && !is_restored_directly(r->type)))
        cmd_error(c, "ERR Bad data format");
    else if (r->type == ND_TYPE_STRING && r->bytes.len > ND_VALUE_BYTES_MAX)
        cmd_refuse(c, ERR_TOO_LONG);
}

bool dump_is_restorable(const nd_arg *dump, uint32_t level, nd_reply *error)
{
    const nd_arg argv[4] = {[3] = *dump};
    nd_cmd c = {.level = level, .argv = argv, .argc = 4, .reply = error};
    restored_value r = {0};
    nd_reply_init(&r.bytes);
    read_value(&c, &r);
    restored_free(&r);
    return !cmd_stopped(&c);
}

typedef struct options {
    bool replace, absolute;
} options;

static options parse_options(nd_cmd *c)
{
    options o = {0};
    for (uint32_t i = 4; i < c->argc && !cmd_stopped(c); i++) {
        bool more = i + 1 < c->argc;
        if (cmd_is_word(cmd_arg(c, i), "replace"))
            o.replace = true;
        else if (cmd_is_word(cmd_arg(c, i), "absttl"))
            o.absolute = true;
        else if (cmd_is_word(cmd_arg(c, i), "idletime") && more)
            cmd_arg_in_range(c, ++i, 0, INT64_MAX, "ERR Invalid IDLETIME value, must be >= 0");
        else if (cmd_is_word(cmd_arg(c, i), "freq") && more)
            cmd_arg_in_range(c, ++i, 0, 255, "ERR Invalid FREQ value, must be >= 0 and <= 255");
        else
            cmd_error(c, ERR_SYNTAX);
    }
    return o;
}

/* RESTORE key ttl dump [REPLACE] [ABSTTL] [IDLETIME s] [FREQ n] */
static void cmd_restore(nd_cmd *c)
{
    nd_row row;
    restored_value r = {0};
    nd_reply_init(&r.bytes);
    options o = parse_options(c);
    int there = cmd_stopped(c) ? 0 : cmd_lookup_header(c, &c->argv[1], false, &row);
    if (there == 1 && !o.replace)
        cmd_error(c, "BUSYKEY Target key name already exists.");
    int64_t ttl = cmd_arg_int(c, 2);
    if (ttl < 0)
        cmd_error(c, "ERR Invalid TTL value, must be >= 0");
    if (!cmd_stopped(c))
        read_value(c, &r);
    int64_t expire_ms = ttl == 0 || o.absolute ? ttl : ttl > INT64_MAX - c->now_ms ? INT64_MAX : ttl + c->now_ms;
    if (!cmd_stopped(c) && ttl && expire_ms <= c->now_ms)
        cmd_del(c, &c->argv[1]);
    else if (!cmd_stopped(c)) {
        series_index_remove(c, &c->argv[1]);
        store_restored_value(c, &r, expire_ms);
    }
    restored_free(&r);
    cmd_reply_ok(c);
}

const nd_cmd_reg nd_cmds_dump[] = {
    {"dump", cmd_dump}, {"nd_copy", cmd_nd_copy}, {"nd_borrow", cmd_nd_borrow}, {"restore", cmd_restore}, {NULL, NULL}};
