/* index.c: see index.h. Adds and removes documents. */
#include "search/index_impl.h"

#include <errno.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "base/slot.h"
#include "search/query.h"
#include "search/record.h"

#define FIELD_GAP 2           /* positions between two fields: no phrase goes from one to the next */
#define DEAD_MIN 8192         /* fewest dead documents that are worth a compaction */
#define DEAD_SIZE_MIN 1048576 /* dead records of this total size are also worth a compaction */
#define KEPT_BYTES_MAX ((1u << 24) - 1)

/* ---- memory ---- */

static void *realloc_counted(nd_index *x, void *p, uint64_t before, uint64_t after)
{
    p = realloc(p, after);
    ND_ASSERT(p);
    x->bytes += after - before;
    return p;
}

void search_buffer_append(buffer *b, const void *p, uint64_t n)
{
    if (b->len + n > b->cap) {
        b->cap += b->cap / 2 + n + 5;
        b->p = realloc(b->p, b->cap);
        ND_ASSERT(b->p);
    }
    memcpy(b->p + b->len, p, n);
    b->len += n;
}

nd_index *nd_index_new(const nd_index_field *fields, uint32_t n)
{
    nd_index *x = calloc(1, sizeof *x);
    ND_ASSERT(x && n <= ND_INDEX_FIELDS_MAX);
    x->fields = calloc(n + 1, sizeof *fields);
    x->columns = calloc(n + 1, sizeof *x->columns);
    ND_ASSERT(x->fields && x->columns);
    if (n)
        memcpy(x->fields, fields, n * sizeof *fields);
    x->fields_n = n;
    x->graph_min = ND_INDEX_EXACT_MAX;
    for (uint32_t i = 0, texts = 0; i < n; i++) {
        if (fields[i].kind == ND_INDEX_VECTOR && fields[i].flags & ND_INDEX_MULTI)
            x->columns[i].copied = realloc_counted(x, NULL, 0, fields[i].dimension * sizeof(float));
        if (fields[i].kind != ND_INDEX_TEXT)
            continue;
        ND_ASSERT(texts < ND_INDEX_TEXTS_MAX);
        x->text_weight[texts] = fields[i].weight;
        x->columns[i].text = (uint8_t)texts++;
    }
    memset(x->vshards, 0xFF, sizeof x->vshards);
    x->soonest_ms = INT64_MAX;
    search_buffer_append(&x->kept, "", 1); /* reserves offset 0 for "none" */
    return x;
}

void nd_index_free(nd_index *x)
{
    for (uint32_t i = 0; i < x->terms_n; i++) {
        free(x->terms[i].posts.p);
        free(x->terms[i].places.p);
        free(x->terms[i].skips.p);
    }
    for (uint32_t i = 0; i < x->fields_n; i++) {
        free(x->columns[i].number);
        free(x->columns[i].latitude);
        free(x->columns[i].cells.p);
        free(x->columns[i].kept);
        free(x->columns[i].more);
        free(x->columns[i].given);
        free(x->columns[i].vector);
        free(x->columns[i].copied);
        free(x->columns[i].node);
        hnsw_free(x->columns[i].hnsw);
    }
    free_champion_lists(x);
    free(x->terms);
    free(x->term_table);
    free(x->texts.p);
    free(x->keys.p);
    free(x->kept.p);
    free(x->documents);
    free(x->alive);
    free(x->served);
    free(x->timed);
    free(x->words);
    free(x->most);
    free(x->key_table);
    free(x->columns);
    free(x->fields);
    free(x);
}

static uint64_t *resize_bitmap(nd_index *x, uint64_t *bits, uint64_t cap)
{
    const uint64_t before = bitmap_bytes(x->documents_cap), after = bitmap_bytes(cap);
    bits = realloc_counted(x, bits, before, after);
    if (after > before)
        memset(bits + before / 8, 0, after - before);
    return bits;
}

void index_resize(nd_index *x, uint64_t cap)
{
    const uint64_t old = x->documents_cap;
    x->documents = realloc_counted(x, x->documents, old * sizeof(document), cap * sizeof(document));
    x->alive = resize_bitmap(x, x->alive, cap);
    x->served = resize_bitmap(x, x->served, cap);
    x->timed = resize_bitmap(x, x->timed, cap);
    x->words = realloc_counted(x, x->words, old * sizeof *x->words, cap * sizeof *x->words);
    x->most = realloc_counted(x, x->most, old * sizeof *x->most, cap * sizeof *x->most);
    for (uint32_t i = 0; i < x->fields_n; i++) {
        const nd_index_field *f = &x->fields[i];
        column *c = &x->columns[i];
        if (f->kind == ND_INDEX_NUMERIC || f->kind == ND_INDEX_GEO)
            c->number = realloc_counted(x, c->number, old * sizeof(double), cap * sizeof(double));
        if (f->kind == ND_INDEX_GEO)
            c->latitude = realloc_counted(x, c->latitude, old * sizeof(double), cap * sizeof(double));
        if (f->kind == ND_INDEX_TEXT)
            c->given = resize_bitmap(x, c->given, cap);
        if (f->flags & ND_INDEX_KEPT)
            c->kept = realloc_counted(x, c->kept, old * sizeof(uint64_t), cap * sizeof(uint64_t));
        if (f->flags & ND_INDEX_MULTI)
            c->more = realloc_counted(x, c->more, old * sizeof(uint64_t), cap * sizeof(uint64_t));
        if (f->kind == ND_INDEX_VECTOR)
            c->vector =
                realloc_counted(x, c->vector, old * f->dimension * sizeof(float), cap * f->dimension * sizeof(float));
        if (f->links)
            c->node = realloc_counted(x, c->node, old * 4, cap * 4);
    }
    x->documents_cap = (uint32_t)cap;
}

/* ---- terms ---- */

/* The hash is keyed by addresses, which clients cannot know. */
static uint64_t keyed_hash(const nd_index *x, const uint8_t *p, uint32_t len)
{
    return nd_sip13(&(nd_sip){(uintptr_t)x, (uintptr_t)&keyed_hash}, p, len);
}

/* Returns the term's slot in the table, or where it would go. */
static uint32_t *term_slot(const nd_index *x, const uint8_t *text, uint32_t len)
{
    for (uint64_t h = keyed_hash(x, text, len);; h++) {
        uint32_t *slot = &x->term_table[h & x->term_mask];
        if (*slot == NONE)
            return slot;
        const term *t = &x->terms[*slot];
        if (t->len == len && memcmp(x->texts.p + t->text, text, len) == 0)
            return slot;
    }
}

uint32_t index_find_term(const nd_index *x, const uint8_t *text, uint32_t len)
{
    return x->term_table ? *term_slot(x, text, len) : NONE;
}

void index_resize_terms(nd_index *x, uint64_t cap)
{
    const uint64_t old = x->terms_cap;
    x->terms = realloc_counted(x, x->terms, old * sizeof(term), cap * sizeof(term));
    x->term_table = realloc_counted(x, x->term_table, old * 2 * 4, cap * 2 * 4); /* half full at most */
    x->term_mask = (uint32_t)(cap * 2 - 1);
    x->terms_cap = (uint32_t)cap;
    memset(x->term_table, 0xFF, cap * 2 * sizeof *x->term_table);
    for (uint32_t i = 0; i < x->terms_n; i++)
        *term_slot(x, x->texts.p + x->terms[i].text, x->terms[i].len) = i;
}

static term *intern_term(nd_index *x, const uint8_t *text, uint32_t len)
{
    if (x->terms_n == x->terms_cap)
        index_resize_terms(x, x->terms_cap ? 2ull * x->terms_cap : TERMS_MIN);
    uint32_t *slot = term_slot(x, text, len);
    if (*slot == NONE) {
        x->terms[x->terms_n] = (term){
            .text = x->texts.len, .len = len, .last = NONE, .counted.last = NONE, .counted.deletions = x->deletions};
        search_buffer_append(&x->texts, text, len);
        x->bytes += len;
        *slot = x->terms_n++;
    }
    return &x->terms[*slot];
}

void nd_index_add_stop_word(nd_index *x, const uint8_t *word, uint32_t len)
{
    intern_term(x, word, len)->stopped = true;
}

static void add_position(term *t, uint32_t position)
{
    if (position > UINT16_MAX && !t->wide) {
        buffer wide = {0};
        for (uint32_t i = 0; i < t->places.len / 2; i++)
            search_buffer_append(&wide, &(uint32_t){position_at(t, i)}, 4);
        free(t->places.p);
        t->places = wide;
        t->wide = true;
    }
    if (t->wide)
        search_buffer_append(&t->places, &position, 4);
    else
        search_buffer_append(&t->places, &(uint16_t){(uint16_t)position}, 2);
}

/* Records an occurrence of a term in the document, without a position if place < 0. Returns false for a stop word. */
static bool add_occurrence(nd_index *x, const uint8_t *text, uint32_t len, uint32_t number, uint8_t field,
                           int32_t place)
{
    term *t = intern_term(x, text, len);
    if (t->stopped)
        return false;
    const uint64_t before = t->posts.cap + t->places.cap + t->skips.cap;
    t->term_freq = (t->last == number ? t->term_freq : 0) + (float)x->text_weight[field];
    if (place >= 0 && t->term_freq > x->most[number])
        x->most[number] = t->term_freq;
    if (t->last == number && t->last_field == field && t->posts.p[t->posts.len - 1] < 255) {
        t->posts.p[t->posts.len - 1]++;
    } else {
        if (t->entries && t->entries % SKIP_EVERY == 0)
            search_buffer_append(
                &t->skips, &(skip){t->last, (uint32_t)t->posts.len, (uint32_t)(t->places.len / position_bytes(t))},
                sizeof(skip));
        uint8_t entry[8], n = 0;
        uint32_t step = number - (t->last == NONE ? 0 : t->last);
        for (; step > 127; step >>= 7)
            entry[n++] = (uint8_t)(step | 128);
        entry[n++] = (uint8_t)step;
        entry[n++] = field;
        entry[n++] = 1;
        search_buffer_append(&t->posts, entry, n);
        t->entries++;
    }
    t->last = number;
    t->last_field = field;
    if (place >= 0)
        add_position(t, (uint32_t)place);
    x->bytes += t->posts.cap + t->places.cap + t->skips.cap - before;
    return true;
}

/* ---- documents by key ---- */

static uint32_t *key_slot(const nd_index *x, const uint8_t *key, uint32_t len)
{
    for (uint64_t h = keyed_hash(x, key, len);; h++) {
        uint32_t *slot = &x->key_table[h & x->key_mask];
        if (*slot == NONE)
            return slot;
        const document *d = &x->documents[*slot];
        if (d->key_len == len && memcmp(x->keys.p + d->key, key, len) == 0)
            return slot;
    }
}

uint32_t index_find_document(const nd_index *x, const uint8_t *key, uint32_t len)
{
    return x->key_table ? *key_slot(x, key, len) : NONE;
}

/* Rebuilds the key table. Dead documents keep their slots until then, because their keys are likely to return. */
static void rebuild_key_table(nd_index *x)
{
    uint64_t slots = 64;
    while (slots < 4ull * x->live_count + 4)
        slots *= 2;
    x->key_table = realloc_counted(x, x->key_table, x->key_table ? (x->key_mask + 1ull) * 4 : 0, slots * 4);
    x->key_mask = (uint32_t)slots - 1;
    x->key_used = x->live_count;
    memset(x->key_table, 0xFF, slots * 4);
    for (uint32_t i = 0; i < x->documents_n; i++)
        if (has_bit(x->alive, i))
            *key_slot(x, x->keys.p + x->documents[i].key, x->documents[i].key_len) = i;
}

static void mark_deleted(nd_index *x, uint32_t number)
{
    const document *d = &x->documents[number];
    x->alive[number / 64] &= ~(1ull << number % 64);
    x->served[number / 64] &= ~(1ull << number % 64);
    x->live_count--;
    x->live_size -= d->size;
    x->dead_size += d->size;
    x->deletions++;
    x->in_vshard[d->vshard]--;
    x->words_in_vshard[d->vshard] -= x->words[number];
}

static void compact_and_rehash(nd_index *x)
{
    index_compact(x);
    rebuild_key_table(x);
}

/* Compacts once a quarter of the documents, or of their bytes, is dead. */
static void compact_if_due(nd_index *x)
{
    if (x->documents_n - x->live_count > x->live_count / 3 + DEAD_MIN ||
        x->dead_size > x->live_size / 3 + DEAD_SIZE_MIN)
        compact_and_rehash(x);
}

static void drop_vshard_documents(nd_index *x, uint32_t vshard)
{
    x->missed_writes += x->full;
    x->refused_in_vshard[vshard] = 0; /* the next scan counts them again */
    for (uint32_t i = 0; i < x->documents_n && x->in_vshard[vshard]; i++)
        if (has_bit(x->alive, i) && x->documents[i].vshard == vshard)
            mark_deleted(x, i);
    compact_if_due(x);
}

void nd_index_set_served_vshards(nd_index *x, const uint8_t vshards[128])
{
    if (memcmp(x->vshards, vshards, sizeof x->vshards) == 0)
        return;
    memcpy(x->vshards, vshards, sizeof x->vshards);
    x->deletions++;
    x->serves++;
    for (uint32_t i = 0; i < x->documents_n; i++) {
        const uint32_t v = x->documents[i].vshard;
        const uint64_t bit = 1ull << i % 64;
        if (has_bit(x->alive, i) && x->vshards[v / 8] >> v % 8 & 1)
            x->served[i / 64] |= bit;
        else
            x->served[i / 64] &= ~bit;
    }
}

/* ---- records ---- */

typedef struct value { /* one field's value in a record */
    const uint8_t *p;
    uint32_t len;
    uint8_t kind;
    bool in_array;
} value;

static bool next_value(const uint8_t *record, uint32_t size, uint32_t *at, uint32_t *field, value *v)
{
    const uint8_t *p = record + *at;
    if (size - *at < RECORD_FIELD_HEADER)
        return false;
    memcpy(&v->len, p + 4, 4);
    if (v->len > size - *at - RECORD_FIELD_HEADER)
        return false;
    *field = p[0];
    v->kind = p[1];
    v->in_array = p[2];
    v->p = p + RECORD_FIELD_HEADER;
    *at += RECORD_FIELD_HEADER + v->len;
    return true;
}

static bool parse_number(const value *v, double *out)
{
    if (v->kind != RECORD_NUMBERS)
        return text_parse_number(v->p, v->len, out);
    memcpy(out, v->p, v->len == 8 ? 8 : 0);
    return v->len == 8;
}

/* Parses "longitude,latitude" */
static bool parse_location(const value *v, double *longitude, double *latitude)
{
    const uint8_t *comma = v->kind == RECORD_TEXT ? memchr(v->p, ',', v->len) : NULL;
    if (!comma)
        return false;
    const uint32_t head = (uint32_t)(comma - v->p);
    return text_parse_number(v->p, head, longitude) && text_parse_number(comma + 1, v->len - head - 1, latitude) &&
           fabs(*longitude) <= 180 && fabs(*latitude) <= 90;
}

static bool parse_vector(const nd_index_field *f, const value *v, float *out)
{
    const bool numbers = v->kind == RECORD_NUMBERS;
    if (v->len != f->dimension * (numbers ? sizeof(double) : nd_vector_width(f->type)) ||
        !(numbers ? vector_from_json : nd_vector_read)(f->type, v->p, f->dimension, out))
        return false;
    if (f->metric == ND_METRIC_COSINE)
        nd_vector_normalize(out, f->dimension);
    return true;
}

/* Adds a further value to the next document. The values of a field follow each other in a record, so they lie side by side in x->kept. */
static bool add_extra_value(nd_index *x, column *c, const void *p, uint32_t size)
{
    const uint32_t n = x->documents_n;
    if ((c->more[n] & KEPT_BYTES_MAX) + size > KEPT_BYTES_MAX)
        return false;
    c->more[n] = (c->more[n] ? c->more[n] : x->kept.len << 24) + size;
    search_buffer_append(&x->kept, p, size);
    x->bytes += size;
    return true;
}

static bool add_vector(nd_index *x, const nd_index_field *f, column *c, const value *v)
{
    float *first = c->vector + (uint64_t)x->documents_n * f->dimension;
    if (isnan(*first) || !c->copied)
        return parse_vector(f, v, first);
    return parse_vector(f, v, c->copied) && add_extra_value(x, c, c->copied, f->dimension * (uint32_t)sizeof(float));
}

uint32_t index_extra_vector_count(const nd_index *x, uint32_t field, uint32_t number)
{
    const uint64_t *kept = x->columns[field].more;
    return kept ? (uint32_t)((kept[number] & KEPT_BYTES_MAX) / (x->fields[field].dimension * sizeof(float))) : 0;
}

const float *index_extra_vector(const nd_index *x, uint32_t field, uint32_t number, uint32_t i)
{
    const column *c = &x->columns[field];
    const size_t size = x->fields[field].dimension * sizeof(float);
    return memcpy(c->copied, x->kept.p + (c->more[number] >> 24) + i * size, size);
}

/* Adds a number, or a place, to the next document. The first one goes into the column, where sorting reads it. */
static bool add_multi_value(nd_index *x, column *c, const double numbers[2])
{
    const uint32_t n = x->documents_n, size = c->latitude ? 16 : 8;
    if (isnan(c->number[n])) {
        c->number[n] = numbers[0];
        if (c->latitude)
            c->latitude[n] = numbers[1];
        return true;
    }
    return add_extra_value(x, c, numbers, size);
}

static bool parse_multi_values(nd_index *x, column *c, const value *v)
{
    double numbers[2] = {0};
    if (c->latitude)
        return parse_location(v, &numbers[0], &numbers[1]) && add_multi_value(x, c, numbers);
    if (v->kind != RECORD_NUMBERS)
        return parse_number(v, numbers) && add_multi_value(x, c, numbers);
    for (uint32_t at = 0; at + 8 <= v->len; at += 8) {
        memcpy(numbers, v->p + at, 8);
        if (!add_multi_value(x, c, numbers))
            return false;
    }
    return true;
}

static bool tag_hashes_to_vshard(const nd_index_field *f, const value *v, uint32_t vshard)
{
    uint8_t *tag = malloc(1 + (uint64_t)ND_TEXT_GROWTH * v->len);
    ND_ASSERT(tag);
    uint32_t at = 0;
    const uint32_t len = text_next_tag(v->p, v->len, &at, 0, f->flags, tag);
    const bool hashes = !len || nd_vshard_of_slot(nd_crc16(tag, len) % ND_SLOTS) == vshard;
    free(tag);
    return hashes;
}

/* Stores the next document's column values. Returns false if one does not fit its field. */
static bool store_column_values(nd_index *x, const uint8_t *record, uint32_t size, uint32_t at, uint32_t vshard)
{
    const uint32_t n = x->documents_n;
    uint32_t field;
    value v;
    for (uint32_t i = 0; i < x->fields_n; i++) {
        if (x->columns[i].number)
            x->columns[i].number[n] = NAN;
        if (x->columns[i].kept)
            x->columns[i].kept[n] = 0;
        if (x->columns[i].more)
            x->columns[i].more[n] = 0;
        if (x->columns[i].given)
            x->columns[i].given[n / 64] &= ~(1ull << n % 64);
        if (x->columns[i].vector)
            x->columns[i].vector[(uint64_t)n * x->fields[i].dimension] = NAN;
        if (x->columns[i].node)
            x->columns[i].node[n] = NONE;
    }
    while (next_value(record, size, &at, &field, &v)) {
        const nd_index_field *f = &x->fields[field];
        column *c = &x->columns[field];
        if (v.kind == RECORD_NONE)
            continue;
        const bool fits = f->kind == ND_INDEX_VECTOR    ? add_vector(x, f, c, &v)
                          : f->flags & ND_INDEX_MULTI   ? parse_multi_values(x, c, &v)
                          : f->kind == ND_INDEX_NUMERIC ? parse_number(&v, &c->number[n])
                          : f->kind == ND_INDEX_GEO     ? parse_location(&v, &c->number[n], &c->latitude[n])
                                                        : v.kind == RECORD_TEXT;
        if (!fits || (f->flags & ND_INDEX_PARTITIONS && !tag_hashes_to_vshard(f, &v, vshard)))
            return false;
    }
    return true;
}

static void store_text(nd_index *x, uint64_t *kept, const value *v)
{
    const uint32_t len = v->len < KEPT_BYTES_MAX ? v->len : KEPT_BYTES_MAX;
    if (*kept) /* only the first of several values is stored */
        return;
    *kept = x->kept.len << 24 | len;
    search_buffer_append(&x->kept, v->p, len);
    x->bytes += len;
}

/* Indexes the record's texts and tags. Returns the number of words. */
static uint32_t index_terms(nd_index *x, const uint8_t *record, uint32_t size, uint32_t at)
{
    uint8_t *text = malloc(2 + (uint64_t)ND_TEXT_GROWTH * size);
    ND_ASSERT(text);
    text[0] = TAG_MARK;
    uint32_t field, len, words = 0;
    int32_t place = 0;
    value v;
    x->most[x->documents_n] = 0;
    while (next_value(record, size, &at, &field, &v)) {
        const nd_index_field *f = &x->fields[field];
        if (v.kind == RECORD_NONE)
            continue;
        x->columns[field].had_arrays |= v.in_array;
        if (f->flags & ND_INDEX_KEPT)
            store_text(x, &x->columns[field].kept[x->documents_n], &v);
        if (x->columns[field].given)
            x->columns[field].given[x->documents_n / 64] |= 1ull << x->documents_n % 64;
        if (f->flags & ND_INDEX_SILENT)
            continue;
        text[1] = (uint8_t)(field + 1);
        if (v.len == 0) /* an empty text is also indexed as an empty tag */
            add_occurrence(x, text, 2, x->documents_n, 0, -1);
        place += FIELD_GAP;
        nd_span span = {0};
        while (f->kind == ND_INDEX_TEXT && (len = nd_text_next_word(v.p, v.len, f->flags, &span, text + 2)) != 0) {
            if (add_occurrence(x, text + 2, len, x->documents_n, x->columns[field].text, place)) {
                place++;
                words++;
            }
        }
        for (uint32_t i = 0; f->kind == ND_INDEX_TAG && i <= v.len;) {
            len = text_next_tag(v.p, v.len, &i, f->separator, f->flags, text + 2);
            if (len)
                add_occurrence(x, text, len + 2, x->documents_n, 0, -1);
        }
    }
    free(text);
    return words;
}

static bool is_valid_record(const nd_index *x, const uint8_t *p, uint32_t size, uint32_t key_len)
{
    uint32_t at = RECORD_HEADER + key_len, field = 0;
    value v;
    if (size < RECORD_HEADER || key_len > size - RECORD_HEADER)
        return false;
    while (at < size)
        if (!next_value(p, size, &at, &field, &v) || field >= x->fields_n)
            return false;
    return true;
}

static void set_expiry(nd_index *x, uint32_t number, int64_t expire_ms)
{
    x->documents[number].expire_ms = expire_ms;
    x->timed[number / 64] &= ~(1ull << number % 64);
    x->timed[number / 64] |= (uint64_t)(expire_ms != 0) << number % 64;
    if (expire_ms && expire_ms < x->soonest_ms)
        x->soonest_ms = expire_ms;
}

/* Applies one record. Returns 1 if the document is in the index, 0 if it is not, or -EBADMSG. A value that does not fit
 * its field keeps the document out, and is counted. */
static int apply_record(nd_index *x, const uint8_t *p, uint32_t size)
{
    uint32_t key_len = 0;
    uint16_t vshard = ND_VSHARDS;
    if (size >= RECORD_HEADER) {
        memcpy(&vshard, p + 6, 2);
        memcpy(&key_len, p + 16, 4);
        vshard &= (uint16_t)~RECORD_SCANNED;
    }
    if (vshard >= ND_VSHARDS || !is_valid_record(x, p, size, key_len))
        return -EBADMSG;
    const uint8_t *key = p + RECORD_HEADER;
    const uint32_t fields = RECORD_HEADER + key_len;
    if (x->full) {
        x->missed_writes += !(nd_load64(p) >> 48 & RECORD_SCANNED);
        x->missed_deletions += fields == size;
        return 0;
    }
    if (2ull * x->key_used >= x->key_mask)
        rebuild_key_table(x);
    uint32_t *slot = key_slot(x, key, key_len);
    const uint32_t gone = *slot != NONE && has_bit(x->alive, *slot) ? *slot : NONE;
    const uint64_t hash = record_fields_hash(p + fields, size - fields);
    const int64_t expire_ms = (int64_t)nd_load64(p + 8);
    if (gone != NONE && x->documents[gone].hash == hash) { /* no indexed field has changed */
        set_expiry(x, gone, expire_ms);
        return 1;
    }
    if (gone != NONE)
        mark_deleted(x, gone);
    if (fields == size)
        return 0;
    if (x->documents_n == x->documents_cap)
        index_resize(x, x->documents_cap + x->documents_cap / 4 + 4ull);
    const uint64_t kept = x->kept.len;
    if (!store_column_values(x, p, size, fields, vshard)) {
        x->bytes -= x->kept.len - kept;
        x->kept.len = kept;
        x->refused_in_vshard[vshard]++;
        return 0;
    }
    const uint32_t n = x->documents_n;
    document *d = &x->documents[n];
    *d = (document){.key = *slot == NONE ? x->keys.len : x->documents[*slot].key,
                    .key_len = key_len,
                    .size = size,
                    .hash = hash,
                    .vshard = vshard};
    if (*slot == NONE) {
        search_buffer_append(&x->keys, key, key_len);
        x->bytes += key_len;
        x->key_used++;
    }
    if (gone != NONE)
        index_reuse_nodes(x, gone, n);
    x->words[n] = index_terms(x, p, size, fields);
    for (column *c = x->columns; c < x->columns + x->fields_n; c++)
        if (c->latitude)
            grid_add(x, c, n);
    set_expiry(x, n, expire_ms);
    *slot = x->documents_n++;
    x->alive[n / 64] |= 1ull << n % 64;
    if (x->vshards[vshard / 8] >> vshard % 8 & 1)
        x->served[n / 64] |= 1ull << n % 64;
    x->live_count++;
    x->live_size += size;
    x->in_vshard[vshard]++;
    x->words_in_vshard[vshard] += x->words[n];
    return 1;
}

uint64_t nd_indexes_bytes(nd_index *const *places, uint32_t n)
{
    uint64_t bytes = 0;
    for (uint32_t i = 0; i < n; i++)
        bytes += places[i] ? places[i]->bytes : 0;
    return bytes;
}

uint32_t nd_indexes_most_documents(nd_index *const *places, uint32_t n)
{
    uint32_t most = 0;
    for (uint32_t i = 0; i < n; i++)
        most = places[i] && places[i]->live_count > most ? places[i]->live_count : most;
    return most;
}

/* Frees dead documents, then spare capacity and graphs, until the indexes fit. The lower bounds keep
 * an index at its limit from being rewritten for every record. */
static void reclaim_memory(nd_index *const *places, uint32_t n, uint64_t bytes_max)
{
    for (uint32_t i = 0; i < n; i++)
        if (places[i] && places[i]->dead_size > places[i]->live_size / 32)
            compact_and_rehash(places[i]);
    if (nd_indexes_bytes(places, n) > bytes_max)
        for (uint32_t i = 0; i < n; i++) {
            nd_index *x = places[i];
            if (!x)
                continue;
            index_drop_graphs(x);
            if (x->documents_cap > x->documents_n + x->documents_n / 16 + 1)
                index_resize(x, x->documents_n + x->documents_n / 32 + 1);
        }
}

int nd_indexes_apply_records(nd_index *const *places, uint32_t n, const uint8_t *p, uint64_t len, uint64_t bytes_max)
{
    while (len >= RECORD_HEADER) {
        uint32_t size;
        uint16_t place, vshard;
        memcpy(&size, p, 4);
        memcpy(&place, p + 4, 2);
        memcpy(&vshard, p + 6, 2);
        vshard &= (uint16_t)~RECORD_SCANNED;
        if (size < RECORD_HEADER || size > len || vshard >= ND_VSHARDS)
            return -EBADMSG;
        if (place == RECORD_ALL) {
            for (uint32_t i = 0; i < n; i++)
                if (places[i])
                    drop_vshard_documents(places[i], vshard);
        }
        nd_index *x = place < n ? places[place] : NULL;
        if (x) {
            if (apply_record(x, p, size) < 0)
                return -EBADMSG;
            compact_if_due(x);
        }
        p += size;
        len -= size;
    }
    if (nd_indexes_bytes(places, n) > bytes_max)
        reclaim_memory(places, n, bytes_max);
    return len ? -EBADMSG : 0;
}

void nd_index_set_full(nd_index *x) { x->full = true; }

uint32_t nd_index_take_new_terms(nd_index *x)
{
    const uint32_t first = x->old_terms;
    x->old_terms = x->terms_n;
    return first;
}

uint32_t nd_indexes_with_new_terms(nd_index *const *places, uint32_t n, uint32_t *found)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < n; i++)
        if (places[i] && places[i]->old_terms < places[i]->terms_n)
            found[count++] = i;
    return count;
}

bool nd_index_has_term(const nd_index *x, const uint8_t *text, uint32_t len)
{
    return index_find_term(x, text, len) != NONE;
}

void nd_index_stats_get(const nd_index *x, nd_index_stats *out)
{
    *out = (nd_index_stats){.held = x->live_count,
                            .terms = x->terms_n,
                            .bytes = x->bytes,
                            .compactions = x->compactions,
                            .missed_writes = x->missed_writes,
                            .missed_deletions = x->missed_deletions,
                            .full = x->full};
    for (uint32_t i = 0; i < x->fields_n; i++)
        out->drawn += x->columns[i].hnsw ? hnsw_size(x->columns[i].hnsw) : 0;
    for (uint32_t v = 0; v < ND_VSHARDS; v++) {
        out->refused += x->refused_in_vshard[v];
        if (x->vshards[v / 8] >> v % 8 & 1) {
            out->documents += x->in_vshard[v];
            out->words += x->words_in_vshard[v];
        }
    }
}

const uint32_t *nd_index_documents_by_vshard(const nd_index *x) { return x->in_vshard; }
