/* columns.c: see columns.h. */
#include "search/columns.h"

#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "json/json.h"
#include "search/record.h"

typedef struct texts {
    uint8_t *valid, *bytes;
    int32_t *offsets;
    uint64_t len, cap;
    uint32_t rows; /* rows filled so far, with a text or NULL */
} texts;

struct nd_columns {
    uint32_t n; /* number of columns, including the key */
    texts *columns;
    nd_sip secret;
    uint32_t changes, rows, cap;
    uint64_t *hashes;
    uint8_t *has_row;
    uint16_t *vshards;
    int64_t *expires;
    uint8_t *refused;
};

static uint16_t u16_at(const uint8_t *p)
{
    uint16_t v;
    memcpy(&v, p, sizeof v);
    return v;
}

static uint32_t u32_at(const uint8_t *p)
{
    uint32_t v;
    memcpy(&v, p, sizeof v);
    return v;
}

static void *realloc_or_abort(void *p, uint64_t n)
{
    p = realloc(p, n);
    ND_ASSERT(p);
    return p;
}

nd_columns *nd_columns_new(uint32_t fields, const uint8_t secret[16])
{
    nd_columns *c = calloc(1, sizeof *c);
    ND_ASSERT(c);
    c->n = fields + 1;
    c->columns = calloc(c->n, sizeof *c->columns);
    ND_ASSERT(c->columns);
    memcpy(&c->secret, secret, sizeof c->secret);
    return c;
}

void nd_columns_free(nd_columns *c)
{
    for (uint32_t i = 0; i < c->n; i++) {
        free(c->columns[i].valid);
        free(c->columns[i].bytes);
        free(c->columns[i].offsets);
    }
    free(c->columns);
    free(c->hashes);
    free(c->has_row);
    free(c->vshards);
    free(c->expires);
    free(c->refused);
    free(c);
}

static void grow_columns(nd_columns *c)
{
    const uint32_t cap = c->cap * 2 + 64;
    c->hashes = realloc_or_abort(c->hashes, cap * sizeof *c->hashes);
    c->has_row = realloc_or_abort(c->has_row, cap);
    c->refused = realloc_or_abort(c->refused, cap);
    c->vshards = realloc_or_abort(c->vshards, cap * sizeof *c->vshards);
    c->expires = realloc_or_abort(c->expires, cap * sizeof *c->expires);
    for (uint32_t i = 0; i < c->n; i++) {
        c->columns[i].valid = realloc_or_abort(c->columns[i].valid, cap / 8 + 1);
        c->columns[i].offsets = realloc_or_abort(c->columns[i].offsets, (cap + 1ull) * sizeof *c->columns[i].offsets);
    }
    c->cap = cap;
}

/* Appends a text to a column, or NULL if p is NULL. */
static void append_cell(nd_columns *c, uint32_t column, const uint8_t *p, uint32_t len)
{
    texts *t = &c->columns[column];
    const uint32_t at = t->rows++;
    bool is_valid = p != NULL;
    if (p && (!json_is_utf8(p, len) || t->len + len > INT32_MAX)) {
        is_valid = false;
        p = (const uint8_t *)"?";
        len = t->len < INT32_MAX;
        c->refused[at] += c->refused[at] < UINT8_MAX;
    }
    if (at % 8 == 0)
        t->valid[at / 8] = 0;
    t->valid[at / 8] |= (uint8_t)(is_valid << at % 8);
    if (p) {
        if (t->len + len > t->cap) {
            t->cap = t->cap * 2 + len;
            t->bytes = realloc_or_abort(t->bytes, t->cap);
        }
        memcpy(t->bytes + t->len, p, len);
        t->len += len;
    }
    t->offsets[at + 1] = (int32_t)t->len;
}

static void add_row(nd_columns *c, const uint8_t *record, const uint8_t *fields, const uint8_t *end)
{
    c->vshards[c->rows] = u16_at(record + 6) & (uint16_t)~RECORD_SCANNED;
    memcpy(&c->expires[c->rows], record + 8, 8);
    c->refused[c->rows++] = 0;
    append_cell(c, 0, record + RECORD_HEADER, u32_at(record + 16));
    for (const uint8_t *p = fields; end - p >= RECORD_FIELD_HEADER;) {
        const uint32_t column = p[0] + 1u, len = u32_at(p + 4);
        if (len > (uint64_t)(end - p - RECORD_FIELD_HEADER))
            break;
        if (column < c->n && c->columns[column].rows < c->rows) /* keep only a JSON path's first match */
            append_cell(c, column, p + RECORD_FIELD_HEADER, len);
        p += RECORD_FIELD_HEADER + len;
    }
    for (uint32_t i = 1; i < c->n; i++)
        if (c->columns[i].rows < c->rows)
            append_cell(c, i, NULL, 0);
}

static void clear_columns(nd_columns *c)
{
    c->changes = c->rows = 0;
    if (!c->cap)
        grow_columns(c);
    for (uint32_t i = 0; i < c->n; i++) {
        c->columns[i].len = c->columns[i].rows = 0;
        c->columns[i].offsets[0] = 0;
    }
}

uint64_t nd_columns_read_records(nd_columns *c, uint32_t place, const uint8_t *records, uint64_t len, nd_batch *out)
{
    uint64_t at = 0;
    int32_t emptied = -1;
    clear_columns(c);
    while (len - at >= RECORD_HEADER && emptied < 0) {
        const uint8_t *p = records + at;
        const uint64_t size = u32_at(p), key_len = u32_at(p + 16);
        if (size > len - at || key_len + RECORD_HEADER > size)
            return 0;
        at += size;
        if (u16_at(p + 4) == RECORD_ALL)
            emptied = u16_at(p + 6);
        if (u16_at(p + 4) != place)
            continue;
        if (c->changes == c->cap)
            grow_columns(c);
        c->hashes[c->changes] = nd_sip13(&c->secret, p + RECORD_HEADER, (uint32_t)key_len);
        c->has_row[c->changes] = size > RECORD_HEADER + key_len;
        if (c->has_row[c->changes++])
            add_row(c, p, p + RECORD_HEADER + key_len, p + size);
    }
    *out = (nd_batch){c->changes, c->rows, emptied, c->hashes, c->has_row, c->vshards, c->expires, c->refused};
    return at;
}

uint32_t nd_columns_list_tables(const uint8_t *records, uint64_t len, uint16_t *places, bool *empties)
{
    uint8_t seen[(UINT16_MAX + 1) / 8] = {0};
    uint32_t n = 0;
    *empties = false;
    for (uint64_t at = 0; at + RECORD_HEADER <= len && u32_at(records + at) >= RECORD_HEADER;
         at += u32_at(records + at)) {
        const uint16_t place = u16_at(records + at + 4);
        if (place == RECORD_ALL)
            *empties = true;
        else if (!(seen[place / 8] >> place % 8 & 1))
            places[n++] = place;
        seen[place / 8] |= (uint8_t)(1u << place % 8);
    }
    return n;
}

void nd_columns_get_text_column(const nd_columns *c, uint32_t column, nd_texts *out)
{
    const texts *t = &c->columns[column];
    *out = (nd_texts){t->valid, t->offsets, t->bytes, t->len};
}
