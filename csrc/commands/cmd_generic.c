/* cmd_generic.c: commands on keys of any type. Replies and error texts are those of Redis 7.0. */
#include "base/database.h"
#include "commands/cmd_graph.h"
#include "commands/hash.h"
#include "commands/series/index.h"
#include "commands/series/rules.h"
#include "store/pages.h"

/* ---- existence ---- */

/* Implements both DEL and UNLINK. The row is dropped at once, and its memory is freed in bounded steps. */
static void cmd_delete(nd_cmd *c)
{
    int64_t deleted = 0;
    for (uint32_t i = 1; i < c->argc; i++) {
        nd_row row;
        int found = cmd_lookup_header(c, &c->argv[i], false, &row);
        if (found == 1 && cmd_is_series(row.type))
            series_index_remove(c, &c->argv[i]);
        if (found < 0 || (found == 1 && cmd_del(c, &c->argv[i]) < 0))
            return;
        deleted += found;
    }
    nd_reply_int(c->reply, deleted);
}

static void count_existing_keys(nd_cmd *c, bool touch)
{
    int64_t present = 0;
    for (uint32_t i = 1; i < c->argc; i++) {
        nd_row row;
        int found = cmd_lookup_header(c, &c->argv[i], touch, &row);
        if (found < 0)
            return;
        present += found;
    }
    nd_reply_int(c->reply, present);
}

static void cmd_exists(nd_cmd *c) { count_existing_keys(c, false); }

static void cmd_touch(nd_cmd *c) { count_existing_keys(c, true); }

static void cmd_type(nd_cmd *c)
{
    nd_row row;
    int found = cmd_lookup_header(c, &c->argv[1], false, &row);
    if (found >= 0)
        nd_reply_simple(c->reply, found == 1 ? cmd_type_name(row.type) : "none");
}

/* ---- expiry ---- */

static void reply_expiry(nd_cmd *c, bool seconds, bool absolute)
{
    nd_row row;
    int found = cmd_lookup_header(c, &c->argv[1], false, &row);
    if (found < 0)
        return;
    int64_t ms = -2;
    if (found == 1 && row.expire_ms == 0)
        ms = -1;
    else if (found == 1)
        ms = absolute ? row.expire_ms : row.expire_ms - c->now_ms;
    nd_reply_int(c->reply, seconds && ms >= 0 ? ms / 1000 + (ms % 1000 >= 500) : ms);
}

static void cmd_ttl(nd_cmd *c) { reply_expiry(c, true, false); }

static void cmd_pttl(nd_cmd *c) { reply_expiry(c, false, false); }

static void cmd_expiretime(nd_cmd *c) { reply_expiry(c, true, true); }

static void cmd_pexpiretime(nd_cmd *c) { reply_expiry(c, false, true); }

enum { EXPIRE_NX = 1, EXPIRE_XX = 2, EXPIRE_GT = 4, EXPIRE_LT = 8 };

static bool parse_expire_conditions(nd_cmd *c, uint32_t *conditions)
{
    static const char *const words[] = {"nx", "xx", "gt", "lt"};
    *conditions = 0;
    for (uint32_t i = 3; i < c->argc; i++) {
        uint32_t w = 0;
        while (w < 4 && !cmd_is_word(&c->argv[i], words[w]))
            w++;
        if (w == 4) {
            int len = (int)strnlen((const char *)c->argv[i].ptr, c->argv[i].len);
            nd_reply_errorf(c->reply, "ERR Unsupported option %.*s", len, (const char *)c->argv[i].ptr);
            return false;
        }
        *conditions |= 1u << w;
    }
    if ((*conditions & EXPIRE_NX) != 0 && *conditions != EXPIRE_NX) {
        nd_reply_error(c->reply, "ERR NX and XX, GT or LT options at the same time are not compatible");
        return false;
    }
    if ((*conditions & EXPIRE_GT) != 0 && (*conditions & EXPIRE_LT) != 0) {
        nd_reply_error(c->reply, "ERR GT and LT options at the same time are not compatible");
        return false;
    }
    return true;
}

/* Checks EXPIRE's NX, XX, GT and LT options. A key without an expiry counts as expiring infinitely late. */
static bool expire_conditions_hold(uint32_t conditions, int64_t now, int64_t then)
{
    if ((conditions & EXPIRE_NX) != 0 && now != 0)
        return false;
    if ((conditions & EXPIRE_XX) != 0 && now == 0)
        return false;
    if ((conditions & EXPIRE_GT) != 0 && (now == 0 || then <= now))
        return false;
    return (conditions & EXPIRE_LT) == 0 || now == 0 || then < now;
}

static void set_expiry(nd_cmd *c, cmd_unit unit, const char *name)
{
    uint32_t conditions;
    int64_t then;
    nd_row row;
    if (!parse_expire_conditions(c, &conditions) || !cmd_parse_int(c, &c->argv[2], &then))
        return;
    bool seconds = unit == CMD_SECONDS || unit == CMD_AT_SECONDS;
    bool relative = unit == CMD_SECONDS || unit == CMD_MILLISECONDS;
    if ((seconds && ckd_mul(&then, then, 1000)) || (relative && ckd_add(&then, then, c->now_ms))) {
        nd_reply_errorf(c->reply, "ERR invalid expire time in '%s' command", name);
        return;
    }
    int found = cmd_lookup_header(c, &c->argv[1], true, &row);
    if (found < 0)
        return;
    bool applies = found == 1 && expire_conditions_hold(conditions, row.expire_ms, then);
    if (!applies || cmd_expire_at(c, &c->argv[1], then))
        nd_reply_int(c->reply, applies);
}

static void cmd_expire(nd_cmd *c) { set_expiry(c, CMD_SECONDS, "expire"); }

static void cmd_pexpire(nd_cmd *c) { set_expiry(c, CMD_MILLISECONDS, "pexpire"); }

static void cmd_expireat(nd_cmd *c) { set_expiry(c, CMD_AT_SECONDS, "expireat"); }

static void cmd_pexpireat(nd_cmd *c) { set_expiry(c, CMD_AT_MILLISECONDS, "pexpireat"); }

static void cmd_persist(nd_cmd *c)
{
    nd_row row;
    int found = cmd_lookup_header(c, &c->argv[1], true, &row);
    if (found < 0)
        return;
    bool had = found == 1 && row.expire_ms != 0;
    if (!had || cmd_set_expiry(c, &c->argv[1], 0))
        nd_reply_int(c->reply, had);
}

/* ---- copying ---- */

/* Copies the value and expiry of argv[1], given as `row`, to another key. Returns false on a fatal error. */
static bool copy_value_to(nd_cmd *c, const nd_row *row, const nd_arg *key)
{
    if (cmd_is_collection(row->type)) {
        nd_coll h;
        series_index_remove(c, key);
        cmd_open_coll(c, 1, row->type, &h);
        nd_coll_clone(&h, key);
        if (cmd_is_series(row->type)) {
            series_on_copy(c, key);
            series_index_add(c, key);
        }
        hash_schedule_expiry(c, key);
        return !c->fatal;
    }
    /* Copy the value first, because a put may move other rows while it makes room. */
    uint8_t *val = malloc(row->len > 0 ? row->len : 1);
    ND_ASSERT(val != NULL);
    memcpy(val, row->val, row->len);
    int rc = nd_store_put(c->store, c->vshard, key, row->type, val, row->len, row->expire_ms);
    free(val);
    return rc < 0 ? cmd_record_store_error(c, rc) >= 0 : true;
}

/* Returns 1 if the key may be written, 0 if it exists and `replace` is false, or < 0 on a fatal error. */
static int check_destination(nd_cmd *c, const nd_arg *key, bool replace)
{
    nd_row row;
    if (replace)
        return 1;
    int found = cmd_lookup_header(c, key, false, &row);
    return found < 0 ? found : found == 0;
}

/* Returns 1 if the key was renamed, 0 if the destination exists and `replace` is false, or < 0 after an error. */
static int rename_key(nd_cmd *c, const nd_arg *from, const nd_arg *to, bool replace)
{
    nd_row row;
    int found = cmd_lookup(c, from, &row);
    if (found < 0)
        return found;
    if (found == 0) {
        nd_reply_error(c->reply, "ERR no such key");
        return -1;
    }
    uint8_t uid[GRAPH_UID_BYTES] = {0};
    if (row.type == ND_TYPE_GRAPH && !graph_may_rename(c, &row, to, uid))
        return -1;
    if (nd_bytes_equal(from, to))
        return replace;
    int go = check_destination(c, to, replace);
    if (go <= 0)
        return go;
    const uint8_t type = row.type;
    if (cmd_is_series(type) && c->level >= ND_LEVEL_KEPT_RULES && series_has_far_rule(c, from)) {
        nd_reply_error(c->reply, "ERR TSDB: this would end a rule with another slot: use TS.DELETERULE first");
        return -1;
    }
    series_index_remove(c, to);
    if (cmd_is_series(type))
        series_index_remove(c, from);
    int rc = nd_store_rename(c->store, c->vshard, from, to);
    if (rc >= 0 && type == ND_TYPE_TIMED)
        hash_schedule_expiry(c, to);
    if (rc >= 0 && type == ND_TYPE_GRAPH)
        rc = graph_record_rename(c, uid, to);
    if (rc >= 0 && cmd_is_series(type)) {
        series_on_rename(c, from, to);
        series_index_add(c, to);
    }
    return rc < 0 ? cmd_record_store_error(c, rc) : 1;
}

static void cmd_rename(nd_cmd *c)
{
    if (rename_key(c, &c->argv[1], &c->argv[2], true) == 1)
        nd_reply_raw(c->reply, "+OK\r\n", 5);
}

static void cmd_renamenx(nd_cmd *c)
{
    int renamed = rename_key(c, &c->argv[1], &c->argv[2], false);
    if (renamed >= 0)
        nd_reply_int(c->reply, renamed);
}

/* Checks a database number. Returns false after replying with an error. */
static bool check_database_arg(nd_cmd *c, const nd_arg *arg)
{
    int64_t db;
    if (!cmd_parse_int(c, arg, &db))
        return false;
    if (db < INT32_MIN || db > INT32_MAX)
        nd_reply_errorf(c->reply, "ERR value is out of range, value must between %d and %d", INT32_MIN, INT32_MAX);
    else if (db < 0 || db >= ND_DATABASES)
        nd_reply_error(c->reply, "ERR DB index is out of range");
    else
        return true;
    return false;
}

/* Parses COPY's options; returns false after an error. The destination already has its prefix (databases.c). */
static bool parse_copy_options(nd_cmd *c, bool *replace)
{
    *replace = false;
    for (uint32_t i = 3; i < c->argc; i++) {
        if (cmd_is_word(&c->argv[i], "replace")) {
            *replace = true;
        } else if (cmd_is_word(&c->argv[i], "db") && i + 1 < c->argc) {
            if (!check_database_arg(c, &c->argv[++i]))
                return false;
        } else {
            nd_reply_error(c->reply, ERR_SYNTAX);
            return false;
        }
    }
    return true;
}

static void cmd_copy(nd_cmd *c)
{
    const nd_arg *from = &c->argv[1], *to = &c->argv[2];
    bool replace;
    nd_row row;
    if (!parse_copy_options(c, &replace))
        return;
    if (nd_bytes_equal(from, to)) {
        nd_reply_error(c->reply, "ERR source and destination objects are the same");
        return;
    }
    int go = check_destination(c, to, replace);
    if (go < 0)
        return;
    int found = cmd_lookup(c, from, &row);
    if (found < 0)
        return;
    if (found == 1 && row.type == ND_TYPE_GRAPH) {
        nd_reply_non_redis_error(c->reply, ERR_GRAPH_STAYS);
        return;
    }
    bool copied = found == 1 && go == 1;
    if (!copied || copy_value_to(c, &row, to))
        nd_reply_int(c->reply, copied);
}

/* MOVE key db, which databases.c has rewritten as MOVE from to if it is valid. Replies 1, or 0 if the source is missing
 * or the destination exists. */
static void cmd_move(nd_cmd *c)
{
    nd_row row;
    nd_arg to = c->argv[2];
    if (!nd_key_is_reserved(to.ptr, to.len)) {
        if (check_database_arg(c, &to))
            nd_reply_error(c->reply, "ERR source and destination objects are the same");
        return;
    }
    if (nd_db_of_key(&to) == 0)
        to = nd_db_strip_prefix(&to);
    int found = cmd_lookup(c, &c->argv[1], &row);
    int moved = found == 1 ? rename_key(c, &c->argv[1], &to, false) : found;
    if (moved >= 0)
        nd_reply_int(c->reply, moved);
}

/* ---- OBJECT ---- */

#define EMBEDDED_BYTES_MAX 44 /* Redis keeps shorter strings in the object itself */
#define SHARED_INTEGERS 10000 /* Redis shares the objects of smaller integers, and counts no references to them */

/* Looks up the key argv[2]. Returns less than 1 after replying nil, or if the store failed. */
static int lookup_object(nd_cmd *c, nd_row *row)
{
    int found = cmd_lookup_header(c, &c->argv[2], false, row);
    if (found == 0)
        nd_reply_nil(c->reply);
    return found;
}

/* Whether Redis would keep the collection of argv[2] in its small form: few elements, none long or, in a set, all integers. */
static bool has_compact_encoding(nd_cmd *c, uint8_t type)
{
    const uint32_t most = type == ND_TYPE_ZSET ? 128 : 512,
                   longest = type == ND_TYPE_ZSET ? 72 : 64; /* a sorted set's element includes its 8-byte score */
    nd_coll h;
    cmd_open_coll(c, 2, type, &h);
    nd_walker w;
    nd_elem e;
    int64_t number;
    bool small = nd_coll_count(&h) <= most;
    nd_walker_begin(&w, &h, ND_TREE_MAIN, 0, most, false);
    while (small && nd_walker_next(&w, &e))
        small = type == ND_TYPE_SET ? nd_parse_i64(e.key.ptr, e.key.len, &number)
                                    : e.key.len <= longest && e.val.len <= longest;
    nd_walker_end(&w);
    return small;
}

/* Replies with the encoding that Redis would choose for a value that was set whole. */
static void cmd_object_encoding(nd_cmd *c)
{
    nd_row row;
    int64_t number;
    if (lookup_object(c, &row) < 1)
        return;
    const char *name = row.len <= EMBEDDED_BYTES_MAX && row.type == ND_TYPE_STRING ? "embstr" : "raw";
    if (row.type == ND_TYPE_LIST || row.type == ND_TYPE_STREAM) {
        name = row.type == ND_TYPE_LIST ? "quicklist" : "stream";
    } else if (row.type == ND_TYPE_TIMED) {
        name = has_compact_encoding(c, ND_TYPE_HASH) ? "listpackex" : "hashtable";
    } else if (row.type >= ND_TYPE_HASH && row.type <= ND_TYPE_ZSET) {
        static const char *const names[][2] = {
            {"hashtable", "listpack"}, {"hashtable", "intset"}, {"skiplist", "listpack"}};
        name = names[row.type - ND_TYPE_HASH][has_compact_encoding(c, row.type)];
    } else if (row.type == ND_TYPE_STRING && row.val && nd_parse_i64(row.val, row.len, &number)) {
        name = "int";
    }
    nd_reply_bulk(c->reply, name, strlen(name));
}

#define MEMORY_SAMPLES_MAX 100000
#define ROW_FRAME_BYTES 48 /* a row's memory overhead besides key and value */
#define PAGE_FILLED 0.7    /* average fill factor of a page */

/* MEMORY USAGE key [SAMPLES n]: replies with the row's size. The pages of a large collection are estimated from a
 * sample. */
static void cmd_memory_usage(nd_cmd *c)
{
    nd_row row;
    int64_t samples = 5;
    for (uint32_t i = 3; i < c->argc; i += 2) {
        if (!cmd_is_word(&c->argv[i], "samples") || i + 1 == c->argc) {
            nd_reply_error(c->reply, ERR_SYNTAX);
            return;
        }
        if (!cmd_parse_int(c, &c->argv[i + 1], &samples))
            return;
        if (samples < 0) {
            nd_reply_error(c->reply, ERR_SYNTAX);
            return;
        }
    }
    int found = cmd_lookup_header(c, &c->argv[2], false, &row);
    if (found < 1) {
        if (found == 0)
            nd_reply_nil(c->reply);
        return;
    }
    double bytes = ROW_FRAME_BYTES + (double)c->argv[2].len + row.len;
    if (cmd_is_collection(row.type) && row.len && row.val[0] == ND_OWNER) {
        nd_coll h;
        cmd_open_coll(c, 2, row.type, &h);
        uint64_t n = nd_coll_count(&h), looked = samples == 0 || (uint64_t)samples > n ? n : (uint64_t)samples;
        looked = looked < MEMORY_SAMPLES_MAX ? looked : MEMORY_SAMPLES_MAX;
        uint64_t size = 0;
        nd_walker w;
        nd_elem elem;
        nd_walker_begin(&w, &h, ND_TREE_MAIN, 0, looked, false);
        while (nd_walker_next(&w, &elem))
            size += elem.size;
        nd_walker_end(&w);
        if (looked)
            bytes += (double)size / (double)looked * (double)n / PAGE_FILLED * (row.type == ND_TYPE_ZSET ? 2 : 1);
    }
    cmd_reply_int(c, (int64_t)bytes);
}

static void cmd_object_refcount(nd_cmd *c)
{
    nd_row row;
    int64_t number;
    if (lookup_object(c, &row) < 1)
        return;
    bool shared = row.type == ND_TYPE_STRING && row.val && nd_parse_i64(row.val, row.len, &number) && number >= 0 &&
                  number < SHARED_INTEGERS;
    nd_reply_int(c->reply, shared ? INT32_MAX : 1);
}

static void cmd_object_idletime(nd_cmd *c)
{
    nd_row row;
    if (lookup_object(c, &row) == 1)
        nd_reply_int(c->reply, row.idle_s);
}

static void cmd_object_freq(nd_cmd *c)
{
    nd_row row;
    if (lookup_object(c, &row) == 1)
        nd_reply_error(c->reply,
                       "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note "
                       "that when switching between policies at runtime LRU and LFU data will take some time to "
                       "adjust.");
}

static void cmd_object_help(nd_cmd *c)
{
    static const char *const lines[] = {
        "OBJECT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "ENCODING <key>",
        "    Return the kind of internal representation used in order to store the value",
        "    associated with a <key>.",
        "FREQ <key>",
        "    Return the access frequency index of the <key>. The returned integer is",
        "    proportional to the logarithm of the recent access frequency of the key.",
        "IDLETIME <key>",
        "    Return the idle time of the <key>, that is the approximated number of",
        "    seconds elapsed since the last access to the key.",
        "REFCOUNT <key>",
        "    Return the number of references of the value associated with the specified",
        "    <key>.",
        "HELP",
        "    Prints this help.",
    };
    nd_reply_array(c->reply, sizeof lines / sizeof *lines);
    for (size_t i = 0; i < sizeof lines / sizeof *lines; i++)
        nd_reply_simple(c->reply, lines[i]);
}

const nd_cmd_reg nd_cmds_generic[] = {
    {"delete", cmd_delete},
    {"exists", cmd_exists},
    {"touch", cmd_touch},
    {"type", cmd_type},
    {"ttl", cmd_ttl},
    {"pttl", cmd_pttl},
    {"expiretime", cmd_expiretime},
    {"pexpiretime", cmd_pexpiretime},
    {"expire", cmd_expire},
    {"pexpire", cmd_pexpire},
    {"expireat", cmd_expireat},
    {"pexpireat", cmd_pexpireat},
    {"persist", cmd_persist},
    {"rename", cmd_rename},
    {"renamenx", cmd_renamenx},
    {"copy", cmd_copy},
    {"move", cmd_move},
    {"object_encoding", cmd_object_encoding},
    {"object_refcount", cmd_object_refcount},
    {"object_idletime", cmd_object_idletime},
    {"object_freq", cmd_object_freq},
    {"object_help", cmd_object_help},
    {"memory_usage", cmd_memory_usage},
    {NULL, NULL},
};
