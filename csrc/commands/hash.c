/* hash.c: see hash.h.
 *
 * Keys of the second tree: time (8 bytes, big-endian), field. Its last one is END, so that it is never empty while the hash has fields.
 */
#include "commands/hash.h"

#include <errno.h>

#include "base/hash.h"
#include "store/once.h"

#define TIME_BYTES 8
#define ERR_LONG_FIELD "ERR fields that expire have at most 1048560 bytes here"
#define ERR_LONG_KEY "ERR keys of hashes whose fields expire have at most 65520 bytes here"
#define KEY_MORE 15
#define CLOCK 0x20 /* follows the reserved prefix, in place of a database number */
#define CLOCK_LONGER 0x30

static const uint8_t END[TIME_BYTES] = {255, 255, 255, 255, 255, 255, 255, 255};

int hash_open(nd_coll *h, nd_store *s, uint32_t vshard, const nd_arg *key, int64_t now_ms, int *fatal)
{
    int found = nd_coll_open(h, s, vshard, key, ND_TYPE_HASH, now_ms, (nd_origin){0}, fatal);
    return found == -EEXIST ? nd_coll_open(h, s, vshard, key, ND_TYPE_TIMED, now_ms, (nd_origin){0}, fatal) : found;
}

int64_t hash_strip_expiry(const nd_coll *h, nd_elem *e)
{
    int64_t time_ms = 0;
    if (h->type != ND_TYPE_TIMED)
        return 0;
    memcpy(&time_ms, e->val.ptr, TIME_BYTES);
    e->val = (nd_arg){e->val.ptr + TIME_BYTES, e->val.len - TIME_BYTES};
    return time_ms;
}

bool hash_field_is_live(const nd_coll *h, int64_t now_ms, nd_elem *e)
{
    int64_t time_ms = hash_strip_expiry(h, e);
    return time_ms == 0 || time_ms > now_ms;
}

bool hash_find(nd_cmd *c, nd_coll *h, const nd_arg *field, nd_place *p, int64_t *time_ms)
{
    if (time_ms)
        *time_ms = 0;
    if (!nd_coll_find(h, ND_TREE_MAIN, field, p))
        return false;
    if (__builtin_expect(h->type != ND_TYPE_TIMED, 1))
        return true;
    int64_t time = hash_strip_expiry(h, &p->elem);
    if (time && time <= c->now_ms)
        return false;
    if (time_ms)
        *time_ms = time;
    return true;
}

/* ---- the fields in the order of their times ---- */

static void encode_time(uint8_t to[TIME_BYTES], int64_t time_ms)
{
    uint64_t v = __builtin_bswap64((uint64_t)time_ms);
    memcpy(to, &v, TIME_BYTES);
}

static int64_t decode_time(const uint8_t *p) { return (int64_t)__builtin_bswap64(nd_load64(p)); }

static void update_expiry_index(nd_coll *h, int64_t time_ms, const nd_arg *field, bool add)
{
    nd_place p;
    uint8_t *bytes = malloc(TIME_BYTES + (size_t)field->len);
    ND_ASSERT(bytes);
    encode_time(bytes, time_ms);
    memcpy(bytes + TIME_BYTES, field->ptr, field->len);
    const nd_arg key = {bytes, TIME_BYTES + field->len};
    const bool found = nd_coll_find(h, ND_TREE_TIMES, &key, &p);
    if (found && !add)
        nd_coll_remove(h, &p, 1);
    else if (!found && add)
        nd_coll_put(h, &p, &key, &(nd_arg){0});
    free(bytes);
}

/* Builds the tree of times for a hash that has just got pages. */
static void build_expiry_index(nd_coll *h)
{
    nd_walker w;
    nd_elem e;
    nd_walker_begin(&w, h, ND_TREE_MAIN, 0, nd_coll_count(h), false);
    while (nd_walker_next(&w, &e)) {
        int64_t time_ms = hash_strip_expiry(h, &e);
        if (time_ms)
            update_expiry_index(h, time_ms, &e.key, true);
    }
    nd_walker_end(&w);
}

/* Counts the fields that have expired by now_ms. */
static uint64_t count_expired_fields(nd_coll *h, int64_t now_ms)
{
    uint8_t bytes[TIME_BYTES];
    nd_place p;
    nd_walker w;
    nd_elem e;
    uint64_t n = 0;
    if (h->type != ND_TYPE_TIMED || !h->exists)
        return 0;
    if (h->paged) {
        encode_time(bytes, now_ms + 1);
        nd_coll_find(h, ND_TREE_TIMES, &(nd_arg){bytes, TIME_BYTES}, &p);
        return p.rank;
    }
    nd_walker_begin(&w, h, ND_TREE_MAIN, 0, h->count, false);
    while (nd_walker_next(&w, &e))
        n += !hash_field_is_live(h, now_ms, &e);
    nd_walker_end(&w);
    return n;
}

uint64_t hash_count(nd_coll *h, int64_t now_ms) { return nd_coll_count(h) - count_expired_fields(h, now_ms); }

uint64_t *hash_unexpired_field_ranks(nd_coll *h, int64_t now_ms)
{
    nd_walker w;
    nd_elem e;
    uint64_t n = 0, rank = 0;
    if (count_expired_fields(h, now_ms) == 0)
        return NULL;
    uint64_t count = nd_coll_count(h), *ranks = malloc((count + 1) * sizeof *ranks);
    ND_ASSERT(ranks);
    nd_walker_begin(&w, h, ND_TREE_MAIN, 0, count, false);
    for (; nd_walker_next(&w, &e); rank++)
        if (hash_field_is_live(h, now_ms, &e))
            ranks[n++] = rank;
    nd_walker_end(&w);
    return ranks;
}

/* ---- changes ---- */

void hash_put(nd_coll *h, nd_place *p, const nd_arg *field, const nd_arg *val, int64_t time_ms)
{
    if (__builtin_expect(h->type != ND_TYPE_TIMED, 1)) {
        nd_coll_put(h, p, field, val);
        return;
    }
    int64_t before = 0;
    if (h->exists && p->found)
        memcpy(&before, p->elem.val.ptr - TIME_BYTES, TIME_BYTES);
    const bool paged = h->exists && h->paged;
    uint8_t *bytes = malloc(TIME_BYTES + (size_t)val->len);
    ND_ASSERT(bytes);
    memcpy(bytes, &time_ms, TIME_BYTES);
    if (val->len)
        memcpy(bytes + TIME_BYTES, val->ptr, val->len);
    nd_coll_put(h, p, field, &(nd_arg){bytes, TIME_BYTES + val->len});
    free(bytes);
    if (!h->paged || *h->fatal)
        return;
    if (!paged) {
        build_expiry_index(h);
        return;
    }
    if (before && before != time_ms)
        update_expiry_index(h, before, field, false);
    if (time_ms && before != time_ms)
        update_expiry_index(h, time_ms, field, true);
}

void hash_set_field_expiry(nd_coll *h, nd_place *p, const nd_arg *field, int64_t time_ms)
{
    const nd_arg val = p->elem.val; /* hash_put copies it behind the new time before it changes anything */
    hash_put(h, p, field, &val, time_ms);
}

void hash_remove(nd_coll *h, nd_place *p, const nd_arg *field)
{
    int64_t before = 0;
    if (h->type == ND_TYPE_TIMED && h->paged) {
        memcpy(&before, p->elem.val.ptr - TIME_BYTES, TIME_BYTES);
        if (before)
            update_expiry_index(h, before, field, false);
        if (before && !nd_coll_find(h, ND_TREE_MAIN, field, p))
            return;
    }
    nd_coll_remove(h, p, 1);
    if (h->type == ND_TYPE_TIMED && h->exists && h->paged && h->height[ND_TREE_MAIN] == 0 &&
        nd_coll_find(h, ND_TREE_TIMES, &(nd_arg){END, TIME_BYTES}, p))
        nd_coll_remove(h, p, 1); /* this deletes the key */
}

void hash_build(nd_cmd *c, const nd_elem *elems, const int64_t *times, uint64_t n, uint64_t seed)
{
    nd_elem *timed = calloc(n + 1, sizeof *timed);
    size_t bytes = 1;
    for (uint64_t i = 0; i < n; i++)
        bytes += TIME_BYTES + (size_t)elems[i].val.len;
    uint8_t *values = malloc(bytes), *p = values;
    ND_ASSERT(timed && values);
    for (uint64_t i = 0; i < n; i++) {
        const nd_arg *val = &elems[i].val;
        memcpy(p, &times[i], TIME_BYTES);
        if (val->len)
            memcpy(p + TIME_BYTES, val->ptr, val->len);
        timed[i] = (nd_elem){.key = elems[i].key, .val = {p, TIME_BYTES + val->len}};
        p += timed[i].val.len;
    }
    nd_coll to = cmd_coll_new(c, 1, ND_TYPE_TIMED);
    to.origin.seed = seed ? seed : to.origin.seed;
    nd_coll_build(&to, timed, n);
    if (to.paged)
        build_expiry_index(&to);
    free(values);
    free(timed);
}

/* Converts a plain hash to ND_TYPE_TIMED. */
static void convert_to_timed_hash(nd_cmd *c, nd_coll *h)
{
    const uint64_t n = nd_coll_count(h);
    const int64_t expire_ms = h->expire_ms;
    nd_elem *elems = calloc(n + 1, sizeof *elems), e;
    int64_t *times = calloc(n + 1, sizeof *times);
    nd_reply bytes;
    nd_walker w;
    uint64_t i = 0;
    ND_ASSERT(elems && times);
    nd_reply_init(&bytes);
    nd_walker_begin(&w, h, ND_TREE_MAIN, 0, n, false);
    for (; i < n && nd_walker_next(&w, &e); i++) {
        nd_reply_raw(&bytes, e.key.ptr, e.key.len);
        nd_reply_raw(&bytes, e.val.ptr, e.val.len);
        elems[i] = (nd_elem){.key.len = e.key.len, .val.len = e.val.len};
    }
    nd_walker_end(&w);
    const uint8_t *p = bytes.buf;
    for (i = 0; i < n; i++) {
        elems[i].key.ptr = p;
        elems[i].val.ptr = p + elems[i].key.len;
        p = elems[i].val.ptr + elems[i].val.len;
    }
    hash_build(c, elems, times, n, h->pages.seed);
    nd_reply_free(&bytes);
    free(elems);
    free(times);
    if (expire_ms && !cmd_stopped(c))
        cmd_set_expiry(c, &c->argv[1], expire_ms);
    cmd_open_coll(c, 1, ND_TYPE_HASH, h);
}

bool hash_enable_field_expiry(nd_cmd *c, nd_coll *h, uint32_t first, uint32_t end, uint32_t step)
{
    if (c->argv[1].len > ND_KEY_BYTES_MAX - KEY_MORE)
        cmd_refuse(c, ERR_LONG_KEY);
    for (uint32_t i = first; i < end; i += step)
        if (c->argv[i].len > ND_SORTED_KEY_BYTES_MAX - 2 * TIME_BYTES)
            cmd_refuse(c, ERR_LONG_FIELD);
    if (cmd_stopped(c))
        return false;
    if (h->type == ND_TYPE_HASH && h->exists)
        convert_to_timed_hash(c, h);
    h->type = ND_TYPE_TIMED;
    return !cmd_stopped(c);
}

/* ---- the clock row, which triggers field expiry ---- */

/* Builds the clock row's key. It avoids a length of 22 bytes, which identifies keys of ONCE. */
static nd_arg expiry_row_key(const nd_arg *key, uint8_t *to)
{
    const bool longer = ND_OWN_PREFIX_BYTES + 1 + key->len == ND_ONCE_KEY_BYTES;
    memcpy(to, ND_OWN_PREFIX, ND_OWN_PREFIX_BYTES);
    to[ND_OWN_PREFIX_BYTES] = longer ? CLOCK_LONGER : CLOCK;
    to[ND_OWN_PREFIX_BYTES + 1] = 0;
    const uint32_t head = ND_OWN_PREFIX_BYTES + 1 + longer;
    if (key->len)
        memcpy(to + head, key->ptr, key->len);
    return (nd_arg){to, head + key->len};
}

bool hash_key_from_expiry_row(nd_arg *key)
{
    if (key->len == ND_ONCE_KEY_BYTES || key->len <= ND_OWN_PREFIX_BYTES || !nd_key_is_reserved(key->ptr, key->len) ||
        (key->ptr[ND_OWN_PREFIX_BYTES] != CLOCK && key->ptr[ND_OWN_PREFIX_BYTES] != CLOCK_LONGER))
        return false;
    const uint32_t head = ND_OWN_PREFIX_BYTES + 1 + (key->ptr[ND_OWN_PREFIX_BYTES] == CLOCK_LONGER);
    if (key->len < head)
        return false;
    *key = (nd_arg){key->ptr + head, key->len - head};
    return true;
}

/* Returns the earliest expiry time of any field, or 0. */
static int64_t earliest_expiry(nd_coll *h)
{
    nd_place p;
    nd_walker w;
    nd_elem e;
    int64_t first = 0;
    if (!h->exists)
        return 0;
    if (h->paged) {
        if (!nd_coll_at(h, ND_TREE_TIMES, 0, &p) || memcmp(p.elem.key.ptr, END, TIME_BYTES) == 0)
            return 0;
        return decode_time(p.elem.key.ptr);
    }
    nd_walker_begin(&w, h, ND_TREE_MAIN, 0, h->count, false);
    while (nd_walker_next(&w, &e)) {
        int64_t time_ms = hash_strip_expiry(h, &e);
        first = time_ms && (first == 0 || time_ms < first) ? time_ms : first;
    }
    nd_walker_end(&w);
    return first;
}

/* Sets the clock row. One that expires too early is then simply set again. A hash whose key is too long for a clock has
 * none: its expired fields stay hidden until the hash is deleted. */
static void set_expiry_row(nd_cmd *c, const nd_arg *key, int64_t first, bool anew)
{
    if (key->len > ND_KEY_BYTES_MAX - KEY_MORE)
        return;
    uint8_t *bytes = malloc(ND_DB_PREFIX_BYTES + (size_t)key->len);
    nd_row row;
    ND_ASSERT(bytes);
    const nd_arg clock = expiry_row_key(key, bytes);
    int found = nd_store_get(c->store, c->vshard, &clock, INT64_MIN, false, &row), rc = found < 0 ? found : 0;
    if (first && (found == 0 || anew || row.expire_ms > first))
        rc = rc < 0 ? rc : nd_store_put(c->store, c->vshard, &clock, ND_TYPE_ANSWER, END, 0, first);
    else if (!first && anew && found == 1)
        rc = nd_store_del(c->store, c->vshard, &clock);
    if (rc < 0)
        cmd_record_store_error(c, rc);
    free(bytes);
}

void hash_schedule_expiry(nd_cmd *c, const nd_arg *key)
{
    nd_coll h;
    if (cmd_stopped(c) || hash_open(&h, c->store, c->vshard, key, INT64_MIN, &c->fatal) != 1 || h.type != ND_TYPE_TIMED)
        return;
    int64_t first = earliest_expiry(&h);
    if (first && !c->fatal)
        set_expiry_row(c, key, first, false);
}

#define EXPIRED_AT_ONCE 2000 /* fields deleted per log entry */

/* nd.hexpire key: deletes fields whose time has passed. */
static void cmd_nd_hexpire(nd_cmd *c)
{
    nd_coll h;
    uint64_t n = 0;
    const nd_arg *key = &c->argv[1];
    int found = hash_open(&h, c->store, c->vshard, key, INT64_MIN, &c->fatal);
    bool timed = found == 1 && h.type == ND_TYPE_TIMED;
    for (int64_t first = timed ? earliest_expiry(&h) : 0;
         first && first <= c->now_ms && n < EXPIRED_AT_ONCE && !c->fatal; first = earliest_expiry(&h), n++) {
        nd_place p;
        nd_walker w;
        nd_elem e;
        bool index = h.paged;
        nd_walker_begin(&w, &h, index ? ND_TREE_TIMES : ND_TREE_MAIN, 0, index ? 1 : h.count, false);
        while (nd_walker_next(&w, &e)) {
            if (!index && hash_field_is_live(&h, c->now_ms, &e))
                continue;
            nd_arg field = index ? (nd_arg){e.key.ptr + TIME_BYTES, e.key.len - TIME_BYTES} : e.key;
            if (nd_coll_find(&h, ND_TREE_MAIN, &field, &p)) {
                hash_strip_expiry(&h, &p.elem);
                hash_remove(&h, &p, &field);
            }
            break;
        }
        nd_walker_end(&w);
    }
    if (!c->fatal)
        set_expiry_row(c, key, timed ? earliest_expiry(&h) : 0, true);
    cmd_reply_int(c, (int64_t)n);
}

const nd_cmd_reg nd_cmds_hash_clock[] = {{"nd_hexpire", cmd_nd_hexpire}, {NULL, NULL}};
