/* edit.c: see edit.h. */
#include "json/edit.h"

void json_edit_add(json_edits *e, json_edit one)
{
    if (e->n == e->cap) {
        e->cap = e->cap ? 2 * e->cap : 4;
        e->v = realloc(e->v, e->cap * sizeof *e->v);
        ND_ASSERT(e->v);
    }
    one.number = e->n;
    e->v[e->n++] = one;
}

void json_edit_replace(json_edits *e, const uint8_t *doc, uint32_t at, uint32_t from)
{
    json_edit_add(e,
                  (json_edit){.at = at, .cut = json_size(doc + at), .from = from, .add = json_size(e->bytes.p + from)});
}

void json_edit_remove(json_edits *e, const uint8_t *doc, uint32_t at)
{
    json_edit_add(e, (json_edit){.at = at, .cut = json_size(doc + at), .removes = true});
}

uint32_t json_depth(const uint8_t *v)
{
    uint32_t most = 0;
    if (!json_is_container(v))
        return 0;
    const uint8_t *end = v + json_size(v);
    for (const uint8_t *p = v + JSON_HEAD; p < end; p += json_size(p))
        if (json_is_container(p)) {
            uint32_t depth = json_depth(p);
            most = depth > most ? depth : most;
        }
    return most + 1;
}

/* ---- sorting ---- */

/* Orders edits by offset. At the end of a value, an insertion into it precedes an insertion after it. */
static int compare_edit_offsets(const void *a, const void *b)
{
    const json_edit *x = a, *y = b;
    if (x->at != y->at)
        return x->at < y->at ? -1 : 1;
    if (x->in != y->in)
        return x->in > y->in ? -1 : 1;
    return (x->number > y->number) - (x->number < y->number); /* qsort need not be stable */
}

static bool is_inside_removed_value(const json_edit *e, const json_edit *gone)
{
    if (gone->cut == 0)
        return e->cut == 0 && e->in == gone->in && e->at == gone->at; /* a duplicate */
    uint32_t at = e->cut ? e->at : e->in;
    return at >= gone->at && at < gone->at + gone->cut;
}

bool json_edits_normalize(json_edits *e, const uint8_t *doc, char error[JSON_ERROR_CHARS])
{
    uint32_t n = 0;
    if (e->n > JSON_EDITS_MAX) {
        snprintf(error, JSON_ERROR_CHARS, "ERR a command changes at most %d values: name more of the way to them",
                 JSON_EDITS_MAX);
        return false;
    }
    int64_t size = json_size(doc);
    bool sorted = true; /* most paths produce edits in order */
    for (uint32_t i = 1; i < e->n && sorted; i++)
        sorted = compare_edit_offsets(&e->v[i - 1], &e->v[i]) <= 0;
    if (!sorted)
        qsort(e->v, e->n, sizeof *e->v, compare_edit_offsets);
    for (uint32_t i = 0; i < e->n; i++) {
        if (n && is_inside_removed_value(&e->v[i], &e->v[n - 1]))
            continue;
        e->v[n++] = e->v[i];
        size += (int64_t)e->v[i].add - e->v[i].cut;
    }
    e->n = n;
    if (size > JSON_BYTES_MAX)
        snprintf(error, JSON_ERROR_CHARS, "ERR the document would take more than %d bytes", JSON_BYTES_MAX);
    return size <= JSON_BYTES_MAX;
}

/* ---- a single edit ---- */

uint32_t json_containers_around_edit(const json_edit *e, const uint8_t *doc, uint32_t around[JSON_DEPTH_MAX],
                                     uint32_t *at)
{
    const uint32_t target = e->cut ? e->at : e->in;
    uint32_t n = 0, in = 0;
    *at = e->at;
    while (in != target) {
        ND_ASSERT(n < JSON_DEPTH_MAX);
        around[n++] = in;
        bool object = doc[in] == JSON_OBJECT;
        for (in += JSON_HEAD;;) {
            uint32_t name = in;
            in += object ? json_size(doc + in) : 0;
            if (in + json_size(doc + in) > target) {
                *at = in == target && e->removes && object ? name : e->at;
                break;
            }
            in += json_size(doc + in);
        }
    }
    if (!e->cut) {
        ND_ASSERT(n < JSON_DEPTH_MAX);
        around[n++] = target;
    }
    return n;
}

/* ---- several edits ---- */

typedef struct rewriter {
    const json_edits *all;
    const json_edit *next, *end;
    const uint8_t *doc;
    json_bytes *out;
    uint32_t depth; /* current nesting depth */
    bool too_deep;
} rewriter;

static void copy_unchanged(rewriter *m, uint32_t from, uint32_t to)
{
    json_add_raw_bytes(m->out, m->doc + from, to - from);
}

static void write_new_value(rewriter *m)
{
    json_add_raw_bytes(m->out, m->all->bytes.p + m->next->from, m->next->add);
    m->too_deep |= m->next->add && m->depth + m->all->depth > JSON_DEPTH_MAX;
    m->next++;
}

/* Whether the next edit is strictly inside the value from `at` to `end`. */
static bool next_edit_is_inside(const rewriter *m, uint32_t at, uint32_t end)
{
    const json_edit *e = m->next;
    return e < m->end && (e->cut ? e->at > at && e->at < end : e->in >= at && e->in < end);
}

static void rewrite_container(rewriter *m, uint32_t in)
{
    const bool object = m->doc[in] == JSON_OBJECT;
    const uint32_t end = in + json_size(m->doc + in);
    size_t begun = json_begin_container(m->out, m->doc[in]);
    m->depth++;
    for (uint32_t p = in + JSON_HEAD;;) {
        while (m->next < m->end && !m->next->cut && m->next->in == in && m->next->at == p)
            write_new_value(m);
        if (p == end)
            break;
        if (m->next == m->end) {
            copy_unchanged(m, p, end);
            break;
        }
        uint32_t value = object ? p + json_size(m->doc + p) : p, behind = value + json_size(m->doc + value);
        if (m->next->cut && m->next->at == value) {
            if (!m->next->removes)
                copy_unchanged(m, p, value);
            behind = value + m->next->cut; /* one edit may remove several elements */
            write_new_value(m);
        } else if (next_edit_is_inside(m, value, behind)) {
            copy_unchanged(m, p, value);
            rewrite_container(m, value);
        } else {
            copy_unchanged(m, p, behind);
        }
        p = behind;
    }
    json_end_container(m->out, begun);
    m->depth--;
}

bool json_edits_apply(const json_edits *e, const uint8_t *doc, json_bytes *out)
{
    rewriter m = {.all = e, .next = e->v, .end = e->v + e->n, .doc = doc, .out = out};
    json_reserve(out, json_size(doc));
    if (e->n && e->v[0].cut && e->v[0].at == 0)
        write_new_value(&m);
    else if (e->n)
        rewrite_container(&m, 0);
    else
        json_add_raw_bytes(out, doc, json_size(doc));
    return !m.too_deep;
}
