/* feed.c: see feed.h. */
#include "groups/engines/feed.h"

#include <string.h>

#include "base/database.h"
#include "base/hash.h"
#include "base/slot.h"
#include "commands/hash.h"
#include "engine/entry.h"
#include "groups/engines/field_timers.h"
#include "groups/queues/parking.h"
#include "groups/rows/run.h"
#include "json/path.h"
#include "search/record.h"
#include "store/table_names.h"

#define KEY_HEADER 6
#define OUT_BYTES 262144 /* most bytes of records per nd_engine_feed_next_records; a single row may exceed this */
#define SCAN_ROWS 256
#define SCAN_WANTED 1 /* scan flag: some index needs the vShard's rows */
#define SCAN_ANEW 2   /* scan flag: first drop the vShard's documents from all indexes */
#define NO_PREFIX UINT32_MAX
#define LAG_MS 250
#define LAG_ROWS_MIN 64
#define TABLE_SLOTS_MIN 64u

/* A double-buffered queue of changed keys {u16 vShard, u32 length, key}: append to `waiting`, read from `taking`. */
typedef struct key_queue {
    bytes waiting, taking;
    size_t taking_at;
    uint32_t waiting_n, n; /* the keys in `waiting`, and in both */
    uint32_t *table, mask; /* hash set of the keys in `waiting`; each slot holds a key's offset + 1 */
    int64_t period_ms;     /* when the current period of at least LAG_MS began */
    uint64_t taken, rate;  /* the keys taken in this period, and per LAG_MS in the one before */
} key_queue;

struct followed {
    uint8_t type;
    bool printed; /* values of JSON documents are sent as text */
    bool empty;   /* rows that have none of the indexed fields are sent too */
    uint32_t fields_n, prefixes_n;
    nd_arg *fields, *prefixes; /* point into `text` */
    json_path **paths;         /* the fields as parsed paths, if the rows are JSON documents */
    uint8_t *text;
    uint8_t scans[ND_VSHARDS]; /* by vShard: 1 if it must still be scanned for this index */
    uint32_t unscanned;
    uint32_t place;
    uint64_t bit; /* in sets of indexes */
    key_queue queue;
    field_timers timers;
    followed *next; /* in the list that begins at feed.first */
};

/* A key prefix that an index covers. To find all prefixes that match a key, start at the longest and follow
 * `parent`. */
struct feed_prefix {
    nd_arg text;
    uint32_t place;
    uint32_t parent; /* index of the nearest earlier entry whose text is a prefix of this one's, or NO_PREFIX */
};

static int64_t earlier_time(int64_t a, int64_t b) { return a == 0 || (b != 0 && b < a) ? b : a; } /* 0 = never */

/* ---- index declarations ---- */

static void free_declaration(followed *f)
{
    for (uint32_t i = 0; f->paths && i < f->fields_n; i++)
        if (f->paths[i])
            json_path_free(f->paths[i]);
    free(f->paths);
    free(f->fields);
    free(f->text);
    free(f->queue.waiting.p);
    free(f->queue.taking.p);
    free(f->queue.table);
    field_timers_free(&f->timers);
    free(f);
}

void feed_free(nd_engine *e)
{
    for (feed *d = e->feed; d < e->feed + ND_FEEDS; d++) {
        for (uint32_t i = 0; i < ND_FEED_INDEXES_MAX; i++)
            if (d->indexes[i])
                free_declaration(d->indexes[i]);
        free(d->out.p);
        free(d->prefixes);
    }
}

static void *calloc_or_abort(size_t n, size_t size)
{
    void *p = calloc(n + 1, size);
    ND_ASSERT(p);
    return p;
}

/* Parses an index declaration (see nd_engine_feed_open). Returns NULL if a JSON path is invalid. */
static followed *parse_declaration(const uint8_t *p, uint64_t n)
{
    followed *f = calloc_or_abort(1, sizeof *f);
    f->type = p[0] & (uint8_t)~(ND_FEED_PRINTED | ND_FEED_EMPTY);
    f->empty = p[0] & ND_FEED_EMPTY;
    f->printed = p[0] & ND_FEED_PRINTED;
    f->fields_n = p[1];
    f->prefixes_n = get16(p + 2);
    f->fields = calloc_or_abort(f->fields_n + f->prefixes_n, sizeof *f->fields);
    f->prefixes = f->fields + f->fields_n;
    f->text = calloc_or_abort(n, 1);
    memcpy(f->text, p, n);
    f->bit = 1ull << nd_sip13(&(nd_sip){0, 0}, p, n) % 64;
    size_t at = 4;
    for (uint32_t i = 0; i < f->fields_n + f->prefixes_n; i++) {
        ND_ASSERT(at + 2 <= n && at + 2 + get16(f->text + at) <= n);
        f->fields[i] = (nd_arg){f->text + at + 2, get16(f->text + at)};
        at += 2u + f->fields[i].len;
    }
    if (f->type != ND_TYPE_JSON)
        return f;
    f->paths = calloc_or_abort(f->fields_n, sizeof *f->paths);
    for (uint32_t i = 0; i < f->fields_n; i++) {
        char error[JSON_ERROR_CHARS];
        f->paths[i] = json_path_new(&f->fields[i], error);
        if (!f->paths[i]) {
            free_declaration(f);
            return NULL;
        }
    }
    return f;
}

static void schedule_scan(feed *d, uint32_t vshard, uint8_t how)
{
    d->unscanned += d->scans[vshard] == 0;
    d->scans[vshard] |= how;
}

int nd_feed_is_valid(const uint8_t *p, uint64_t n)
{
    followed *f = parse_declaration(p, n);
    if (!f)
        return 0;
    free_declaration(f);
    return 1;
}

static void give_turn(feed *d, followed *f)
{
    f->next = NULL;
    *(d->first ? &d->last->next : &d->first) = f;
    d->last = f;
}

static void drop_queue(feed *d, const followed *gone)
{
    followed *f = d->first;
    d->first = NULL;
    for (followed *next; f; f = next) {
        next = f->next;
        if (f != gone)
            give_turn(d, f);
    }
    d->unsent -= gone->queue.n;
}

static bool may_have_rows(const nd_engine *e, const followed *f, uint32_t vshard)
{
    for (uint32_t i = 0; i < f->prefixes_n; i++)
        if (nd_store_may_have_prefix(e->store, vshard, &f->prefixes[i]))
            return true;
    return false;
}

int nd_engine_feed_open(nd_engine *e, uint32_t of, uint32_t place, const uint8_t *p, uint64_t n)
{
    feed *d = &e->feed[of];
    ND_ASSERT(of < ND_FEEDS && place < ND_FEED_INDEXES_MAX);
    followed *f = n >= 4 ? parse_declaration(p, n) : NULL;
    if (n && !f)
        return -EINVAL;
    if (d->indexes[place]) {
        drop_queue(d, d->indexes[place]);
        free_declaration(d->indexes[place]);
        d->indexes_n--;
    }
    e->m->feeds[of].changes++;
    e->m->feeds[of].slices++;
    d->indexes[place] = f;
    d->sees_graphs = of == ND_FEED_SEARCH;
    free(d->prefixes);
    d->prefixes = NULL;
    if (!f) {
        if (!d->indexes_n) {
            memset(d->scans, 0, sizeof d->scans);
            d->cursor = d->unscanned = d->uncopied = 0;
        }
        return 0;
    }
    f->place = place;
    d->indexes_n++;
    d->cursor = 0; /* restart the current vShard's scan, so that it covers this index too */
    for (uint32_t v = e->vshard_first; v <= e->vshard_last; v++) {
        if (!may_have_rows(e, f, v))
            continue;
        f->scans[v] = 1;
        f->unscanned++;
        schedule_scan(d, v, SCAN_WANTED);
    }
    return 0;
}

/* ---- which indexes cover a key ---- */

static bool has_graph_key_prefix(const nd_arg *text)
{
    return nd_key_is_reserved(text->ptr, text->len) && text->len > ND_OWN_PREFIX_BYTES &&
           text->ptr[ND_OWN_PREFIX_BYTES] == ND_DB_HIDDEN_MARK;
}

/* Whether the change feed ignores the key. Internal keys (those with the reserved prefix) are ignored, except that the
 * search feed follows the keys that store graphs. */
static bool is_ignored_key(const feed *d, const nd_arg *key)
{
    return nd_key_is_reserved(key->ptr, key->len) && !(d->sees_graphs && nd_db_of_key(key) == ND_DB_HIDDEN);
}

static bool begins_with(const nd_arg *text, const nd_arg *prefix)
{
    return prefix->len <= text->len && memcmp(prefix->ptr, text->ptr, prefix->len) == 0;
}

static int compare_texts(const nd_arg *a, const nd_arg *b)
{
    const int order = memcmp(a->ptr, b->ptr, a->len < b->len ? a->len : b->len);
    return order ? order : (a->len > b->len) - (a->len < b->len);
}

static int compare_prefixes(const void *a, const void *b)
{
    return compare_texts(&((const feed_prefix *)a)->text, &((const feed_prefix *)b)->text);
}

/* Follows `parent` links from entry i of the prefix table, and returns the first entry that is a prefix of `text`, or
 * NO_PREFIX. */
static uint32_t first_matching_prefix(const feed *d, uint32_t i, const nd_arg *text)
{
    while (i != NO_PREFIX && !begins_with(text, &d->prefixes[i].text))
        i = d->prefixes[i].parent;
    return i;
}

/* Builds the sorted table of prefixes. A prefix is left out if a shorter one of the same index covers it, so that no
 * index occurs twice in a chain of `parent` links. */
static void sort_prefixes(feed *d)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < ND_FEED_INDEXES_MAX; i++)
        n += d->indexes[i] ? d->indexes[i]->prefixes_n : 0;
    d->prefixes = calloc_or_abort(n, sizeof *d->prefixes);
    n = 0;
    for (uint32_t i = 0; i < ND_FEED_INDEXES_MAX; i++)
        for (uint32_t k = 0; d->indexes[i] && k < d->indexes[i]->prefixes_n; k++)
            d->prefixes[n++] = (feed_prefix){.text = d->indexes[i]->prefixes[k], .place = i};
    qsort(d->prefixes, n, sizeof *d->prefixes, compare_prefixes);
    d->prefixes_n = 0;
    for (uint32_t i = 0; i < n; i++) {
        feed_prefix entry = d->prefixes[i];
        uint32_t same = entry.parent =
            first_matching_prefix(d, d->prefixes_n ? d->prefixes_n - 1 : NO_PREFIX, &entry.text);
        while (same != NO_PREFIX && d->prefixes[same].place != entry.place)
            same = d->prefixes[same].parent;
        if (same == NO_PREFIX)
            d->prefixes[d->prefixes_n++] = entry;
    }
}

/* Filters a matching entry i of the prefix table: returns NO_PREFIX if the key is an internal key that stores graph
 * data and the prefix is meant for ordinary keys, and otherwise i. */
static uint32_t filter_graph_key_match(const feed *d, uint32_t i, const nd_arg *key)
{
    return i != NO_PREFIX && has_graph_key_prefix(key) && !has_graph_key_prefix(&d->prefixes[i].text) ? NO_PREFIX : i;
}

/* Returns the position of the key's longest prefix in the sorted table, or NO_PREFIX. Every prefix of the key is
 * reached through `parent` links from the last entry that does not sort after the key. */
static uint32_t longest_prefix(feed *d, const nd_arg *key)
{
    if (!d->prefixes)
        sort_prefixes(d);
    uint32_t low = 0, high = d->prefixes_n;
    while (low < high) {
        const uint32_t middle = (low + high) / 2;
        if (compare_texts(&d->prefixes[middle].text, key) <= 0)
            low = middle + 1;
        else
            high = middle;
    }
    return filter_graph_key_match(d, first_matching_prefix(d, low ? low - 1 : NO_PREFIX, key), key);
}

bool feed_covers_key(feed *d, uint64_t indexes, const nd_arg *key)
{
    for (uint32_t i = longest_prefix(d, key); i != NO_PREFIX; i = filter_graph_key_match(d, d->prefixes[i].parent, key))
        if (d->indexes[d->prefixes[i].place]->bit & indexes)
            return !is_ignored_key(d, key);
    return false;
}

/* ---- queueing changed keys ---- */

/* Hashes a key with SipHash. The hash's secret is made of memory addresses, which clients cannot know, so they cannot
 * force collisions. */
static uint64_t keyed_hash(const key_queue *q, const uint8_t *key, uint32_t len)
{
    return nd_sip13(&(nd_sip){(uintptr_t)q, (uintptr_t)&keyed_hash}, key, len);
}

static void grow_table(key_queue *q)
{
    q->mask = q->mask ? q->mask * 2 + 1 : TABLE_SLOTS_MIN - 1;
    free(q->table);
    q->table = calloc_or_abort(q->mask, sizeof *q->table);
    for (size_t at = 0; at < q->waiting.len;) {
        const uint32_t len = get32(q->waiting.p + at + 2);
        uint64_t h = keyed_hash(q, q->waiting.p + at + KEY_HEADER, len);
        while (q->table[h & q->mask])
            h++;
        q->table[h & q->mask] = (uint32_t)at + 1;
        at += KEY_HEADER + len;
    }
}

static void rescan_vshard(feed *d, uint32_t vshard);

/* Queues a changed key for one index. A key that is already in the queue is not added again, since its row is
 * only read later. */
static void queue_changed_key(feed *d, followed *f, uint32_t vshard, const nd_arg *key)
{
    key_queue *q = &f->queue;
    if (2 * q->waiting_n >= q->mask)
        grow_table(q);
    uint64_t h = keyed_hash(q, key->ptr, key->len);
    for (uint32_t at; (at = q->table[h & q->mask]) != 0; h++) {
        const uint8_t *p = q->waiting.p + at - 1;
        if (get32(p + 2) == key->len && memcmp(p + KEY_HEADER, key->ptr, key->len) == 0)
            return;
    }
    if (d->unsent == FEED_WAITING_MAX || q->waiting.len > UINT32_MAX / 2) {
        rescan_vshard(d, vshard);
        return;
    }
    q->table[h & q->mask] = (uint32_t)q->waiting.len + 1;
    uint8_t *p = bytes_reserve(&q->waiting, KEY_HEADER + key->len);
    put16(p, (uint16_t)vshard);
    put32(p + 2, key->len);
    memcpy(p + KEY_HEADER, key->ptr, key->len);
    q->waiting.len += KEY_HEADER + key->len;
    q->waiting_n++;
    if (q->n++ == 0)
        give_turn(d, f);
    d->noted[f->place]++;
    d->unsent++;
}

void feed_on_key_change(nd_engine *e, uint32_t vshard, const nd_arg *key)
{
    for (feed *d = e->feed; d < e->feed + ND_FEEDS; d++) {
        if (!d->indexes_n || is_ignored_key(d, key))
            continue;
        for (uint32_t i = longest_prefix(d, key); i != NO_PREFIX;
             i = filter_graph_key_match(d, d->prefixes[i].parent, key)) {
            queue_changed_key(d, d->indexes[d->prefixes[i].place], vshard, key);
            e->m->feeds[d - e->feed].changes++;
        }
    }
}

/* Appends a record that drops the vShard's documents from all indexes. */
static void append_vshard_reset(feed *d, uint32_t vshard)
{
    uint8_t *p = bytes_reserve(&d->out, RECORD_HEADER);
    memset(p, 0, RECORD_HEADER);
    put32(p, RECORD_HEADER);
    put16(p + 4, RECORD_ALL);
    put16(p + 6, (uint16_t)vshard);
    d->out.len += RECORD_HEADER;
}

static void rescan_vshard(feed *d, uint32_t vshard)
{
    if (!d->indexes_n)
        return;
    schedule_scan(d, vshard, SCAN_WANTED | SCAN_ANEW);
    for (uint32_t i = 0; i < ND_FEED_INDEXES_MAX; i++) {
        followed *f = d->indexes[i];
        if (!f)
            continue;
        f->unscanned += f->scans[vshard] == 0;
        f->scans[vshard] = 1;
    }
    if (d->scanning == vshard)
        d->cursor = 0;
}

void feed_on_vshard_change(nd_engine *e, uint32_t vshard)
{
    for (uint32_t i = 0; i < ND_FEEDS; i++) {
        rescan_vshard(&e->feed[i], vshard);
        e->m->feeds[i].changes++;
        e->m->feeds[i].slices++;
    }
}

/* ---- reading rows ---- */

static void add_field(bytes *out, uint32_t number, uint8_t kind, const void *value, uint32_t len)
{
    uint8_t *p = bytes_reserve(out, RECORD_FIELD_HEADER + (size_t)len);
    p[0] = (uint8_t)number;
    p[1] = kind;
    put16(p + 2, 0);
    put32(p + 4, len);
    if (len)
        memcpy(p + RECORD_FIELD_HEADER, value, len);
    out->len += RECORD_FIELD_HEADER + len;
}

static int read_hash(nd_engine *e, bytes *out, const followed *f, uint32_t vshard, const nd_arg *key, int64_t now_ms,
                     int64_t *expire_ms, int64_t *field_ms)
{
    nd_coll h;
    nd_place at;
    int fatal = 0;
    if (hash_open(&h, e->store, vshard, key, now_ms, &fatal) != 1)
        return fatal;
    *expire_ms = h.expire_ms;
    const size_t begun = out->len;
    for (uint32_t i = 0; i < f->fields_n; i++) {
        if (!nd_coll_find(&h, ND_TREE_MAIN, &f->fields[i], &at))
            continue;
        const int64_t time_ms = hash_strip_expiry(&h, &at.elem);
        if (time_ms && time_ms <= now_ms)
            continue;
        add_field(out, i, RECORD_TEXT, at.elem.val.ptr, at.elem.val.len);
        *field_ms = earlier_time(*field_ms, time_ms);
    }
    if (f->empty && out->len == begun)
        add_field(out, 0, RECORD_NONE, NULL, 0);
    return fatal;
}

/* Appends a JSON value as a field. An array of numbers becomes one value, an array of strings one value per string. */
static void add_json(bytes *out, uint32_t number, const uint8_t *v)
{
    if (json_is_string(v)) {
        const nd_arg text = json_get_string(v);
        add_field(out, number, RECORD_TEXT, text.ptr, text.len);
    } else if (json_is_number(v)) {
        const double d = json_get_number(v).d;
        add_field(out, number, RECORD_NUMBERS, &d, sizeof d);
    } else if (json_is_bool(v)) {
        add_field(out, number, RECORD_TEXT, *v == JSON_TRUE ? "true" : "false", *v == JSON_TRUE ? 4 : 5);
    } else if (*v == JSON_ARRAY) {
        const uint8_t *p = v + JSON_HEAD, *end = v + json_size(v);
        const size_t begun = out->len;
        if (p < end && json_is_number(p))
            add_field(out, number, RECORD_NUMBERS, NULL, 0);
        for (; p < end; p += json_size(p)) {
            if (json_is_number(p) && out->len > begun && out->p[begun + 1] == RECORD_NUMBERS) {
                const double d = json_get_number(p).d;
                memcpy(bytes_reserve(out, sizeof d), &d, sizeof d);
                out->len += sizeof d;
                put32(out->p + begun + 4, get32(out->p + begun + 4) + (uint32_t)sizeof d);
            } else if (json_is_string(p)) {
                const nd_arg text = json_get_string(p);
                const size_t field = out->len;
                add_field(out, number, RECORD_TEXT, text.ptr, text.len);
                out->p[field + 2] = 1;
            } else if (*p != JSON_NULL) {
                add_field(out, number, RECORD_WRONG, NULL, 0);
                return;
            }
        }
    } else if (*v != JSON_NULL) {
        add_field(out, number, RECORD_WRONG, NULL, 0);
    }
}

/* Appends a JSON value as text: a string unquoted, anything else serialized. A null is omitted. */
static void add_json_as_text(bytes *out, uint32_t number, const uint8_t *v)
{
    if (json_is_string(v)) {
        add_json(out, number, v);
    } else if (*v != JSON_NULL) {
        json_bytes text = {0};
        json_print(v, &text, &(json_style){0}, 0);
        add_field(out, number, RECORD_TEXT, text.p, (uint32_t)text.len);
        free(text.p);
    }
}

static int read_json(nd_engine *e, bytes *out, const followed *f, uint32_t vshard, const nd_arg *key, int64_t now_ms,
                     int64_t *expire_ms)
{
    nd_row row;
    const int found = nd_store_get(e->store, vshard, key, now_ms, false, &row);
    if (found <= 0 || row.type != ND_TYPE_JSON)
        return found < 0 ? found : 0;
    *expire_ms = row.expire_ms;
    const size_t begun = out->len;
    for (uint32_t i = 0; i < f->fields_n; i++) {
        json_found values = {0};
        if (json_find(f->paths[i], row.val, &values))
            for (uint32_t k = 0; k < values.n; k++)
                (f->printed ? add_json_as_text : add_json)(out, i, row.val + values.at[k]);
        json_found_free(&values);
    }
    if (f->empty && out->len == begun)
        add_field(out, 0, RECORD_NONE, NULL, 0);
    return 0;
}

/* Appends a feed record with the key's current indexed fields, for the index at position `place`. Returns when the
 * first of them expires, or 0. */
static int64_t append_record(nd_engine *e, feed *d, uint32_t place, uint32_t vshard, const nd_arg *key, int64_t now_ms)
{
    const followed *f = d->indexes[place];
    const size_t begun = d->out.len;
    int64_t expire_ms = 0, field_ms = 0;
    uint8_t *p = bytes_reserve(&d->out, RECORD_HEADER + (size_t)key->len);
    put16(p + 4, (uint16_t)place);
    put16(p + 6, (uint16_t)vshard);
    put32(p + 16, key->len);
    memcpy(p + RECORD_HEADER, key->ptr, key->len);
    d->out.len += RECORD_HEADER + key->len;
    const int rc = f->type == ND_TYPE_JSON ? read_json(e, &d->out, f, vshard, key, now_ms, &expire_ms)
                                           : read_hash(e, &d->out, f, vshard, key, now_ms, &expire_ms, &field_ms);
    if (rc != ND_STORE_DEFERRED) /* fetch_large_rows drops such a record */
        store_failed(e, rc);
    p = d->out.p + begun;
    put32(p, (uint32_t)(d->out.len - begun));
    memcpy(p + 8, &expire_ms, 8);
    return field_ms;
}

/* Appends a record that the index will apply. */
static void send_record(nd_engine *e, feed *d, uint32_t place, uint32_t vshard, const nd_arg *key, int64_t now_ms)
{
    nd_feed_row *row = &e->m->feeds[d - e->feed];
    const int64_t field_ms = append_record(e, d, place, vshard, key, now_ms);
    field_timers_set(&d->indexes[place]->timers, vshard, key, field_ms);
    row->field_due_ms = earlier_time(row->field_due_ms, field_ms);
}

void nd_engine_feed_queue_expired_fields(nd_engine *e, uint32_t of, int64_t now_ms)
{
    feed *d = &e->feed[of];
    nd_feed_row *row = &e->m->feeds[of];
    int64_t next_ms = 0;
    if (row->field_due_ms == 0 || row->field_due_ms > now_ms)
        return;
    for (uint32_t i = 0; i < ND_FEED_INDEXES_MAX; i++) {
        followed *f = d->indexes[i];
        for (field_timer *due; f && (due = field_timers_take_due(&f->timers, now_ms)) != NULL; free(due)) {
            if (!f->scans[due->vshard] || d->scanning == due->vshard) /* otherwise the scan will read it */
                queue_changed_key(d, f, due->vshard, &(nd_arg){due->key, due->len});
            row->changes++;
        }
        next_ms = earlier_time(next_ms, f ? field_timers_next_ms(&f->timers) : 0);
    }
    __atomic_store_n(&row->field_due_ms, next_ms, __ATOMIC_RELEASE); /* after `changes`, for other workers */
}

void nd_engine_feed_changed_records(nd_engine *e, uint32_t of, uint32_t place, const uint8_t *keys,
                                    const double *fingerprints, uint32_t count, const uint8_t **p, uint64_t *n)
{
    feed *d = &e->feed[of];
    const int64_t now_ms = read_ms(e);
    d->out.len = 0;
    for (uint32_t i = 0; i < count; i++, keys += 4 + get32(keys)) {
        const nd_arg key = {keys + 4, get32(keys)};
        const size_t begun = d->out.len, fields = begun + RECORD_HEADER + key.len;
        append_record(e, d, place, nd_vshard_of_key(&key), &key, now_ms);
        put16(d->out.p + begun + 4, 0);
        if ((double)record_fingerprint(record_fields_hash(d->out.p + fields, d->out.len - fields)) == fingerprints[i])
            d->out.len = begun;
    }
    *p = d->out.p;
    *n = d->out.len;
}

/* ---- scans ---- */

typedef struct found_keys {
    feed *feed;
    bytes keys; /* {u32 length, key} */
    bool has_large_rows;
} found_keys;

/* Whether the index gets the rows of the current vShard. A copy leaves out what a later scan will send. */
static bool is_scanning_for(const feed *d, const followed *f)
{
    return d->uncopied ? !f->scans[d->scanning] : f->scans[d->scanning];
}

static void collect_indexed_key(void *ctx, const nd_arg *key, const nd_row *row)
{
    found_keys *k = ctx;
    const uint8_t type = row->type == ND_TYPE_TIMED ? ND_TYPE_HASH : row->type;
    bool wanted = false;
    for (uint32_t i = longest_prefix(k->feed, key); i != NO_PREFIX && !wanted;
         i = filter_graph_key_match(k->feed, k->feed->prefixes[i].parent, key)) {
        const followed *f = k->feed->indexes[k->feed->prefixes[i].place];
        wanted = f->type == type && is_scanning_for(k->feed, f);
    }
    if (!wanted || is_ignored_key(k->feed, key))
        return;
    uint8_t *p = bytes_reserve(&k->keys, 4 + (size_t)key->len);
    put32(p, key->len);
    memcpy(p + 4, key->ptr, key->len);
    k->keys.len += 4 + key->len;
    k->has_large_rows |= probe_row_exceeds_leaf(row);
}

static void append_scanned_records(nd_engine *e, feed *d, const bytes *keys, int64_t now_ms)
{
    for (size_t at = 0; at < keys->len;) {
        const nd_arg key = {keys->p + at + 4, get32(keys->p + at)};
        for (uint32_t i = longest_prefix(d, &key); i != NO_PREFIX;
             i = filter_graph_key_match(d, d->prefixes[i].parent, &key)) {
            const size_t begun = d->out.len;
            if (!is_scanning_for(d, d->indexes[d->prefixes[i].place]))
                continue;
            send_record(e, d, d->prefixes[i].place, d->scanning, &key, now_ms);
            put16(d->out.p + begun + 6, (uint16_t)(d->scanning | RECORD_SCANNED));
        }
        at += 4 + key.len;
    }
}

/* Starts to fetch the large values and pages that the keys' records need from disk. Returns whether there are any. */
static bool fetch_large_rows(nd_engine *e, feed *d, const found_keys *k, int64_t now_ms)
{
    probe p;
    if (!k->has_large_rows || !nd_store_vshard_has_cold_data(e->store, d->scanning) ||
        !parking_begin_task_probe(e, &d->fetch, &p))
        return false;
    const size_t begun = d->out.len;
    append_scanned_records(e, d, &k->keys, now_ms);
    d->out.len = begun;
    return parking_end_task_probe(&p);
}

/* Returns the next vShard with a pending scan, or ND_VSHARDS if there is none. */
static uint32_t next_vshard_to_scan(const feed *d)
{
    uint32_t next = d->unscanned ? 0 : ND_VSHARDS;
    while (next < ND_VSHARDS && !d->scans[next])
        next++;
    return next;
}

static void begin_scan(feed *d, uint32_t vshard)
{
    d->scanning = vshard;
    d->cursor = 0;
    if (!(d->scans[vshard] & SCAN_ANEW))
        return;
    append_vshard_reset(d, vshard);
    for (uint32_t i = 0; i < ND_FEED_INDEXES_MAX; i++)
        if (d->indexes[i] && d->indexes[i]->timers.by_vshard[vshard])
            field_timers_drop_vshards(&d->indexes[i]->timers, d->indexes[i]->scans);
}

static void end_scan(feed *d)
{
    for (uint32_t i = 0; i < ND_FEED_INDEXES_MAX; i++) {
        followed *f = d->indexes[i];
        if (f && f->scans[d->scanning]) {
            f->scans[d->scanning] = 0;
            f->unscanned--;
        }
    }
    d->scans[d->scanning] = 0;
    d->unscanned--;
    d->scanning = ND_VSHARDS;
}

static bool has_rows_to_copy(const feed *d)
{
    for (uint32_t i = 0; i < ND_FEED_INDEXES_MAX; i++)
        if (d->indexes[i] && is_scanning_for(d, d->indexes[i]))
            return true;
    return false;
}

/* Scans the next rows of a vShard. Returns the number of rows visited, at least 1, or 0 if no scan is pending or its
 * rows have yet to arrive from disk. */
static uint32_t scan_next_rows(nd_engine *e, feed *d, int64_t now_ms)
{
    found_keys k = {.feed = d};
    const uint32_t vshard = d->uncopied ? e->vshard_last + 1 - d->uncopied
                            : d->cursor ? d->scanning
                                        : next_vshard_to_scan(d);
    if (vshard == ND_VSHARDS || d->fetch.waits ||
        !nd_store_scan_is_cached(e->store, vshard, d->cursor, SCAN_ROWS, &d->wait))
        return 0;
    if (d->uncopied)
        d->scanning = vshard;
    else if (d->cursor == 0)
        begin_scan(d, vshard);
    /* Skip a vShard that is still being copied from a mirror's source cluster, because its collections may be
     * incomplete. The vShard is scanned again when the copy is complete. */
    const bool skips =
        nd_store_fence_state(e->store, d->scanning) == ND_FENCE_LOADING || (d->uncopied && !has_rows_to_copy(d));
    if (skips)
        d->cursor = 0;
    const uint64_t from = d->cursor;
    const int looked =
        skips ? 0 : nd_store_scan(e->store, d->scanning, &d->cursor, SCAN_ROWS, now_ms, collect_indexed_key, &k);
    store_failed(e, looked);
    if (fetch_large_rows(e, d, &k, now_ms)) {
        free(k.keys.p);
        d->cursor = from;
        return 0;
    }
    d->fetch = (fetch_progress){0};
    append_scanned_records(e, d, &k.keys, now_ms);
    free(k.keys.p);
    if (d->cursor == 0 && d->uncopied)
        d->uncopied--;
    else if (d->cursor == 0)
        end_scan(d);
    return looked > 0 ? (uint32_t)looked : 1;
}

void nd_engine_feed_start_copy(nd_engine *e, uint32_t of)
{
    e->feed[of].uncopied = e->vshard_last - e->vshard_first + 1;
    e->feed[of].cursor = 0;
}

bool nd_engine_feed_is_copying(const nd_engine *e, uint32_t of) { return e->feed[of].uncopied != 0; }

bool nd_engine_feed_awaits_disk(const nd_engine *e, uint32_t of)
{
    return e->feed[of].wait.page != 0 || e->feed[of].fetch.waits;
}

/* ---- handing records to Python ---- */

uint64_t nd_engine_feed_lagging_indexes(nd_engine *e, uint32_t of, int64_t now_ms)
{
    uint64_t lagging = 0;
    for (followed *f = e->feed[of].first; f; f = f->next) {
        key_queue *q = &f->queue;
        const uint64_t passed_ms = (uint64_t)(now_ms - q->period_ms);
        if (passed_ms >= LAG_MS) {
            q->rate = q->taken * LAG_MS / passed_ms;
            q->taken = 0;
            q->period_ms = now_ms;
        }
        lagging |= q->n > LAG_ROWS_MIN + (q->rate > q->taken ? q->rate : q->taken) ? f->bit : 0;
    }
    return lagging;
}

uint64_t nd_engine_feed_unsent(const nd_engine *e, uint32_t of) { return e->feed[of].unsent; }

uint64_t nd_engine_feed_noted(const nd_engine *e, uint32_t of, uint32_t place) { return e->feed[of].noted[place]; }

uint64_t nd_engine_feed_taken(const nd_engine *e, uint32_t of, uint32_t place)
{
    const followed *f = e->feed[of].indexes[place];
    return e->feed[of].noted[place] - (f ? f->queue.n : 0);
}

uint32_t nd_engine_feed_vshards_left(const nd_engine *e, uint32_t of, uint32_t place)
{
    return e->feed[of].indexes[place] ? e->feed[of].indexes[place]->unscanned : 0;
}

bool nd_engine_feed_is_backfilled(const nd_engine *e, uint32_t of, uint32_t place, const uint8_t vshards[128])
{
    const followed *f = e->feed[of].indexes[place];
    for (uint32_t v = 0; f && f->unscanned && v < ND_VSHARDS; v++)
        if (f->scans[v] && vshards[v / 8] >> v % 8 & 1)
            return false;
    return true;
}

uint32_t nd_engine_feed_unscanned_count(const nd_engine *e, uint32_t of) { return e->feed[of].unscanned; }

/* Removes the first entry of a queue that is not empty. It stays valid until the next call. */
static const uint8_t *take_changed_key(key_queue *q)
{
    if (q->taking_at == q->taking.len) {
        free(q->taking.p);
        free(q->table);
        q->taking = q->waiting;
        q->waiting = (bytes){0};
        q->table = NULL;
        q->taking_at = q->waiting_n = q->mask = 0;
    }
    const uint8_t *entry = q->taking.p + q->taking_at;
    q->taking_at += KEY_HEADER + get32(entry + 2);
    q->n--;
    q->taken++;
    return entry;
}

void nd_engine_feed_next_records(nd_engine *e, uint32_t of, uint32_t rows, int64_t now_ms, const uint8_t **p,
                                 uint64_t *n)
{
    feed *d = &e->feed[of];
    d->out.len = 0;
    /* Half is left for a pending scan, which must end even if writes never do. */
    const bool scans = d->unscanned || d->uncopied;
    const uint32_t scan_rows = scans ? rows / 2 : 0, bytes_max = scans ? OUT_BYTES / 2 : OUT_BYTES;
    for (followed *f; rows > scan_rows && d->out.len < bytes_max && !e->fatal && (f = d->first) != NULL; rows--) {
        const uint8_t *entry = take_changed_key(&f->queue);
        d->unsent--;
        d->first = f->next;
        if (f->queue.n)
            give_turn(d, f);
        send_record(e, d, f->place, get16(entry), &(nd_arg){entry + KEY_HEADER, get32(entry + 2)}, now_ms);
    }
    for (uint32_t looked = 1; rows && looked && d->out.len < OUT_BYTES && !e->fatal;) {
        looked = scan_next_rows(e, d, now_ms);
        rows -= looked < rows ? looked : rows;
    }
    *p = d->out.p;
    *n = d->out.len;
}
