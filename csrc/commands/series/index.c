/* index.c: see index.h.
 *
 * The collection is the page "series" of the vShard. Its first element has the key "\0", and stays. The keys of all others: u16 length of
 * the label, big-endian, its bytes, the same of the value, and the series' key with its database.
 */
#include "commands/series/index.h"
#include "commands/old_entries.h"

#define OWN_NUMBERS 0x80000000u /* a flag in the command's number that gives index pages their own names */
#define STALE_CHECKS 2          /* entries checked for staleness whenever one is added */
#define LOOKUPS_PER_ENTRY 4     /* so many lookups in the index cost as much as the visit of one entry */

const nd_arg series_index_name = {(const uint8_t *)"series", 6};
static const nd_arg first_key = {(const uint8_t *)"", 1};

static bool open_index(nd_cmd *c, uint32_t vshard, nd_coll *h)
{
    nd_origin origin = cmd_new_collection_context(c);
    origin.number |= OWN_NUMBERS;
    origin.paged = NULL;
    return nd_coll_open(h, c->store, vshard, &series_index_name, ND_TYPE_PAGE, 0, origin, &c->fatal) == 1;
}

/* ---- entries ---- */

static void put_text(nd_reply *to, const nd_arg *a)
{
    const uint16_t big = __builtin_bswap16((uint16_t)a->len);
    nd_reply_raw(to, &big, 2);
    if (a->len)
        nd_reply_raw(to, a->ptr, a->len);
}

/* Builds the key prefix of the entries for a label and a value. */
static nd_arg entry_prefix(nd_reply *to, const nd_arg *label, const nd_arg *value)
{
    to->len = 0;
    put_text(to, label);
    if (value)
        put_text(to, value);
    return (nd_arg){to->buf, (uint32_t)to->len};
}

static nd_arg read_text(const uint8_t **p)
{
    uint16_t big;
    memcpy(&big, *p, 2);
    const nd_arg a = {*p + 2, __builtin_bswap16(big)};
    *p += 2 + a.len;
    return a;
}

static nd_arg decode_entry(const nd_arg *entry, series_label *label)
{
    const uint8_t *p = entry->ptr;
    label->name = read_text(&p);
    label->value = read_text(&p);
    return (nd_arg){p, (uint32_t)(entry->ptr + entry->len - p)};
}

/* Opens the key's series and reads its labels. Returns false if it is not a series. */
static bool open_with_labels(nd_cmd *c, uint32_t vshard, const nd_arg *key, series *s, series_extra *x)
{
    series_open_key(c, vshard, key, s);
    if (s->h.exists)
        *x = series_load_extra(s);
    return s->h.exists;
}

static const series_label no_label = {{(const uint8_t *)"", 0}, {(const uint8_t *)"", 0}};

/* Whether an entry with this label is still true of the series. */
static bool is_entry_current(const series_extra *x, const series_label *label)
{
    if (!x->n_labels)
        return !label->name.len && !label->value.len;
    const nd_arg *value = series_label_value(x, &label->name);
    return value && nd_bytes_equal(value, &label->value);
}

/* Finds the labels under which the series is indexed, and returns their number. */
static uint32_t indexed_labels(const nd_cmd *c, const series_extra *x, const series_label **labels)
{
    *labels = x->n_labels ? x->labels : &no_label;
    return x->n_labels ? x->n_labels : !old_entry_skips_unlabelled(c->level);
}

/* ---- changes ---- */

/* Checks a few entries from `rank` on, and removes stale ones. */
static void remove_stale_entries(nd_cmd *c, nd_coll *h, uint64_t rank)
{
    for (uint32_t i = 0; i < STALE_CHECKS; i++) {
        nd_place p;
        series s;
        series_extra x;
        series_label label;
        if (!nd_coll_at(h, ND_TREE_MAIN, rank, &p) || rank == 0)
            return;
        uint8_t *copy = malloc(p.elem.key.len + 1);
        ND_ASSERT(copy);
        memcpy(copy, p.elem.key.ptr, p.elem.key.len);
        const nd_arg entry = {copy, p.elem.key.len}, key = decode_entry(&entry, &label);
        const bool there = open_with_labels(c, c->vshard, &key, &s, &x);
        if (there && (x.n_labels || !old_entry_skips_unlabelled(c->level)) && is_entry_current(&x, &label))
            rank++;
        else if (nd_coll_find(h, ND_TREE_MAIN, &entry, &p))
            nd_coll_remove(h, &p, 1);
        if (there)
            series_extra_free(&x);
        free(copy);
    }
}

void series_index_add(nd_cmd *c, const nd_arg *key)
{
    series s;
    series_extra x;
    nd_coll h;
    nd_place p;
    nd_reply entry;
    /* A scratch store has no index: cleaning it would read the copies of series that the command has not locked. */
    if (c->fatal || c->vshard == ND_VSHARD_PRIVATE || !open_with_labels(c, c->vshard, key, &s, &x))
        return;
    nd_reply_init(&entry);
    const series_label *labels;
    const uint32_t n = indexed_labels(c, &x, &labels);
    if (!n && c->all_indexed) /* an entry that was written before the upgrade finished */
        c->all_indexed[c->vshard] = false;
    if (n && !open_index(c, c->vshard, &h)) {
        nd_coll_find(&h, ND_TREE_MAIN, &first_key, &p);
        nd_coll_put(&h, &p, &first_key, &(nd_arg){NULL, 0});
    }
    for (uint32_t i = 0; i < n; i++) {
        entry_prefix(&entry, &labels[i].name, &labels[i].value);
        nd_reply_raw(&entry, key->ptr, key->len);
        const nd_arg whole = {entry.buf, (uint32_t)entry.len};
        if (!nd_coll_find(&h, ND_TREE_MAIN, &whole, &p)) {
            const uint64_t rank = p.rank;
            nd_coll_put(&h, &p, &whole, &(nd_arg){NULL, 0});
            remove_stale_entries(c, &h, rank + 1);
        }
    }
    nd_reply_free(&entry);
    series_extra_free(&x);
}

void series_index_remove(nd_cmd *c, const nd_arg *key)
{
    series s;
    series_extra x;
    nd_coll h;
    nd_place p;
    nd_reply entry;
    const int64_t now_ms = c->now_ms;
    nd_guard *guard = c->guard;
    c->now_ms = INT64_MIN; /* also find an expired series */
    c->guard = NULL;       /* a damaged series can still be deleted */
    const bool found = !c->fatal && open_with_labels(c, c->vshard, key, &s, &x);
    c->now_ms = now_ms;
    c->guard = guard;
    if (!found)
        return;
    nd_reply_init(&entry);
    const series_label *labels;
    const uint32_t n = indexed_labels(c, &x, &labels);
    const bool there = n && open_index(c, c->vshard, &h);
    for (uint32_t i = 0; i < n && there; i++) {
        entry_prefix(&entry, &labels[i].name, &labels[i].value);
        nd_reply_raw(&entry, key->ptr, key->len);
        const nd_arg whole = {entry.buf, (uint32_t)entry.len};
        if (nd_coll_find(&h, ND_TREE_MAIN, &whole, &p))
            nd_coll_remove(&h, &p, 1);
    }
    nd_reply_free(&entry);
    series_extra_free(&x);
}

typedef struct series_keys {
    nd_arg *v;
    size_t n, cap;
} series_keys;

static void collect_series_key(void *ctx, const nd_arg *key, const nd_row *row)
{
    series_keys *keys = ctx;
    if (!cmd_is_series(row->type))
        return;
    if (keys->n == keys->cap)
        keys->v = realloc(keys->v, (keys->cap = 2 * keys->cap + 16) * sizeof *keys->v);
    uint8_t *copy = malloc(key->len + 1);
    ND_ASSERT(keys->v && copy);
    keys->v[keys->n++] = (nd_arg){memcpy(copy, key->ptr, key->len), key->len};
}

static int compare_bytes(const void *a, const void *b)
{
    const nd_arg *x = a, *y = b;
    return x->len != y->len ? (x->len > y->len) - (x->len < y->len) : memcmp(x->ptr, y->ptr, x->len);
}

void series_index_rebuild(nd_cmd *c)
{
    series_keys keys = {0};
    uint64_t cursor = 0;
    int rc = nd_store_page_del(c->store, c->vshard, &series_index_name);
    if (rc >= 0)
        rc = nd_store_scan(c->store, c->vshard, &cursor, UINT32_MAX, INT64_MIN, collect_series_key, &keys);
    if (rc < 0)
        cmd_record_store_error(c, rc);
    if (keys.n > 0) /* the order of a scan differs between replicas */
        qsort(keys.v, keys.n, sizeof *keys.v, compare_bytes);
    for (size_t i = 0; i < keys.n; i++) {
        series_index_add(c, &keys.v[i]);
        free((void *)keys.v[i].ptr);
    }
    free(keys.v);
}

/* ---- filters ---- */

/* Parses one value, quoted or not, and advances *p. */
static nd_arg parse_filter_value(const uint8_t **p, const uint8_t *end, bool listed, bool *bad)
{
    const uint8_t quote = *p < end && (**p == '"' || **p == '\'') ? *(*p)++ : 0, *from = *p;
    while (*p < end && (quote ? **p != quote : !listed || (**p != ',' && **p != ')')))
        (*p)++;
    const nd_arg value = {from, (uint32_t)(*p - from)};
    if (quote)
        *bad |= *p == end;
    *p += quote && *p < end;
    return value;
}

static void parse_filter(nd_cmd *c, uint32_t i, series_filter *f)
{
    const nd_arg *a = cmd_arg(c, i);
    const uint8_t *p = a->ptr ? memchr(a->ptr, '=', a->len) : NULL, *end = a->ptr + a->len;
    bool bad = !p || p == a->ptr;
    if (bad) {
        cmd_error(c, "ERR TSDB: failed parsing labels");
        return;
    }
    f->not = p[-1] == '!';
    f->label = (nd_arg){a->ptr, (uint32_t)(p - a->ptr) - f->not};
    f->values = calloc(a->len + 1, sizeof *f->values);
    ND_ASSERT(f->values);
    const bool listed = ++p < end && *p == '(';
    p += listed;
    while (p < end && !bad && *p != ')') {
        f->values[f->n++] = parse_filter_value(&p, end, listed, &bad);
        bad |= listed && (p == end || (*p != ',' && *p != ')'));
        p += listed && p < end && *p == ',';
        if (!listed)
            break;
    }
    bad |=
        (listed && (p == end || *p != ')' || p + 1 != end || f->n == 0)) || (!listed && p != end) || f->label.len == 0;
    if (bad)
        cmd_error(c, "ERR TSDB: failed parsing labels");
}

series_filters series_parse_filters(nd_cmd *c, uint32_t from, uint32_t end)
{
    series_filters f = {.v = calloc(end - from + 1, sizeof *f.v)};
    bool names = false;
    ND_ASSERT(f.v);
    for (uint32_t i = from; i < end && !cmd_stopped(c); i++) {
        parse_filter(c, i, &f.v[f.n]);
        names |= f.v[f.n].n && !f.v[f.n].not;
        f.n++;
    }
    if (!names)
        cmd_error(c, "ERR TSDB: please provide at least one matcher");
    return f;
}

void series_filters_free(series_filters *f)
{
    for (uint32_t i = 0; i < f->n; i++)
        free(f->v[i].values);
    free(f->v);
    *f = (series_filters){0};
}

static bool passes_filters(const series_filters *f, const series_extra *x)
{
    for (uint32_t i = 0; i < f->n; i++) {
        const series_filter *one = &f->v[i];
        const nd_arg *value = series_label_value(x, &one->label);
        bool met = one->n == 0 && !value;
        for (uint32_t k = 0; k < one->n && value && !met; k++)
            met = nd_bytes_equal(value, &one->values[k]);
        if (met == one->not)
            return false;
    }
    return true;
}

/* ---- search ---- */

typedef struct search {
    nd_cmd *c;
    uint32_t vshard, db;
    const series_filters *f;
    series_fn fn;
    void *ctx;
    uint64_t entries;
} search;

static bool begins_with(const nd_arg *text, const nd_arg *begin)
{
    return !begin->len || (text->len >= begin->len && memcmp(text->ptr, begin->ptr, begin->len) == 0);
}

/* Visits the entries with the prefix `begin`. With `once`, a series that has several of them is visited only once. */
static void visit_entries(search *w, nd_coll *h, const nd_arg *begin, bool once)
{
    nd_place p;
    nd_walker entries;
    nd_elem e;
    series_label label;
    nd_coll_find(h, ND_TREE_MAIN, begin, &p);
    nd_walker_begin(&entries, h, ND_TREE_MAIN, p.rank, UINT64_MAX, false);
    while (!cmd_stopped(w->c) && nd_walker_next(&entries, &e)) {
        if (!begins_with(&e.key, begin))
            break;
        if (e.key.len < 4)
            continue;
        const nd_arg key = decode_entry(&e.key, &label), shown = nd_db_strip_prefix(&key);
        series s;
        series_extra x;
        w->entries++;
        if (nd_db_of_key(&key) != w->db || !begins_with(&shown, &w->f->prefix) ||
            !open_with_labels(w->c, w->vshard, &key, &s, &x))
            continue;
        const bool wanted = x.n_labels ? !once || nd_bytes_equal(&x.labels[0].name, &label.name) : w->f->unlabelled;
        if (wanted && is_entry_current(&x, &label) && passes_filters(w->f, &x))
            w->fn(w->ctx, &s, &x);
        series_extra_free(&x);
    }
    nd_walker_end(&entries);
}

static bool has_entry(nd_coll *index, const nd_arg *key)
{
    nd_place p;
    nd_reply entry;
    nd_reply_init(&entry);
    entry_prefix(&entry, &no_label.name, &no_label.value);
    nd_reply_raw(&entry, key->ptr, key->len);
    const bool found = nd_coll_find(index, ND_TREE_MAIN, &(nd_arg){entry.buf, (uint32_t)entry.len}, &p);
    nd_reply_free(&entry);
    return found;
}

/* Finds the series without labels that the index lacks. index is NULL if the vShard has none. */
static void scan_unindexed(search *w, nd_coll *index)
{
    nd_cmd *c = w->c;
    series_keys keys = {0};
    bool complete = true;
    uint64_t cursor = 0;
    const int rows = nd_store_scan(c->store, w->vshard, &cursor, UINT32_MAX, c->now_ms, collect_series_key, &keys);
    if (rows < 0)
        cmd_record_store_error(c, rows);
    else
        w->entries += (uint64_t)rows;
    for (size_t i = 0; i < keys.n; i++) {
        series s;
        series_extra x;
        const nd_arg *key = &keys.v[i], shown = nd_db_strip_prefix(key);
        if (!cmd_stopped(c) && open_with_labels(c, w->vshard, key, &s, &x)) {
            const bool missing = !x.n_labels && !(index && has_entry(index, key));
            if (missing && nd_db_of_key(key) == w->db && begins_with(&shown, &w->f->prefix))
                w->fn(w->ctx, &s, &x);
            complete &= !missing;
            series_extra_free(&x);
        }
        free((void *)key->ptr);
    }
    free(keys.v);
    if (c->all_indexed)
        c->all_indexed[w->vshard] = complete && !cmd_stopped(c);
}

/* Returns the number of entries with this label and value. */
static uint64_t count_entries(nd_coll *h, nd_reply *scratch, const nd_arg *label, const nd_arg *value)
{
    nd_place first, end;
    nd_arg prefix = entry_prefix(scratch, label, value);
    nd_coll_find(h, ND_TREE_MAIN, &prefix, &first);
    while (prefix.len > 1 && scratch->buf[prefix.len - 1] == 0xFF)
        prefix.len--;
    scratch->buf[prefix.len - 1]++;
    nd_coll_find(h, ND_TREE_MAIN, &prefix, &end);
    return end.rank - first.rank;
}

static bool names_values(const series_filter *f) { return f->n && !f->not; }

/* Returns the filter whose values lead to the fewest entries, or NULL if none names values. A filter is not counted if
 * that takes more lookups than it could save. */
static const series_filter *most_selective(search *w, nd_coll *h, nd_reply *scratch)
{
    const series_filter *best = NULL, *end = w->f->v + w->f->n;
    uint32_t candidates = 0;
    uint64_t fewest = UINT64_MAX;
    for (const series_filter *f = w->f->v; f < end; f++)
        candidates += names_values(f);
    for (const series_filter *f = w->f->v; f < end; f++) {
        if (!names_values(f) || f->n >= fewest)
            continue;
        uint64_t entries = 0;
        for (uint32_t i = 0; i < f->n && entries < fewest && candidates > 1; i++)
            entries += count_entries(h, scratch, &f->label, &f->values[i]);
        w->entries += f->n / LOOKUPS_PER_ENTRY;
        if (entries < fewest) {
            best = f;
            fewest = entries;
        }
    }
    return best;
}

uint64_t series_find(nd_cmd *c, uint32_t vshard, uint32_t db, const series_filters *f, series_fn fn, void *ctx)
{
    search w = {c, vshard, db, f, fn, ctx, 0};
    nd_coll h;
    nd_reply begin;
    const bool has_index = !c->fatal && open_index(c, vshard, &h);
    if (f->unlabelled && !c->fatal && !(c->all_indexed && c->all_indexed[vshard]))
        scan_unindexed(&w, has_index ? &h : NULL);
    if (!has_index || c->fatal)
        return w.entries;
    nd_reply_init(&begin);
    const series_filter *by = most_selective(&w, &h, &begin);
    if (!by)
        visit_entries(&w, &h, &(nd_arg){(const uint8_t *)"", 0}, true);
    for (uint32_t i = 0; by && i < by->n; i++) {
        bool again = false;
        for (uint32_t k = 0; k < i; k++)
            again |= nd_bytes_equal(&by->values[k], &by->values[i]);
        const nd_arg entries = entry_prefix(&begin, &by->label, &by->values[i]);
        if (!again)
            visit_entries(&w, &h, &entries, false);
    }
    nd_reply_free(&begin);
    return w.entries;
}
