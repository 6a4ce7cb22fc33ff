/* compact.c: removes dead documents from an index, together with the terms and values that only they used. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "search/index_impl.h"

/* Returns a table of the new numbers of the live documents. */
static uint32_t *renumber_documents(const nd_index *x)
{
    uint32_t *to = malloc((x->documents_n + 1ull) * sizeof *to), n = 0;
    ND_ASSERT(to);
    for (uint32_t i = 0; i < x->documents_n; i++)
        to[i] = has_bit(x->alive, i) ? n++ : NONE;
    return to;
}

/* Rewrites a posting list in place. The output never overtakes the input. */
static void compact_term(term *t, const uint32_t *to)
{
    const buffer posts = t->posts;
    const uint64_t width = position_bytes(t);
    uint32_t at = 0, number = 0, place = 0, placed = 0;
    uint64_t out = 0;
    t->last = NONE;
    t->entries = 0;
    t->skips.len = 0;
    while (at < posts.len) {
        number += search_read_varint(&posts, &at);
        const uint8_t field = posts.p[at], many = posts.p[at + 1];
        at += 2;
        if (to[number] != NONE) {
            if (t->entries && t->entries % SKIP_EVERY == 0)
                search_buffer_append(&t->skips, &(skip){t->last, (uint32_t)out, placed}, sizeof(skip));
            uint32_t step = to[number] - (t->last == NONE ? 0 : t->last);
            for (; step > 127; step >>= 7)
                posts.p[out++] = (uint8_t)(step | 128);
            posts.p[out++] = (uint8_t)step;
            posts.p[out++] = field;
            posts.p[out++] = many;
            if (t->places.len)
                memmove(t->places.p + width * placed, t->places.p + width * place, width * many);
            placed += many;
            t->last = to[number];
            t->last_field = field;
            t->entries++;
        }
        place += many;
    }
    t->posts.len = out;
    t->places.len = t->places.len ? width * placed : 0;
}

/* Frees the unused part of a buffer that is less than half full. */
static void shrink_buffer(buffer *b)
{
    if (b->len == 0 || 2 * b->len + 8 >= b->cap)
        return;
    b->cap = b->len + b->len / 2;
    b->p = realloc(b->p, b->cap);
    ND_ASSERT(b->p);
}

/* Removes the terms that no document has any more, with their texts. */
static void compact_terms(nd_index *x, const uint32_t *to)
{
    uint32_t n = 0, old_terms = 0;
    uint64_t texts = 0;
    for (uint32_t i = 0; i < x->terms_n; i++) {
        term t = x->terms[i];
        x->bytes -= t.posts.cap + t.places.cap + t.skips.cap;
        compact_term(&t, to);
        if (t.entries == 0 && !t.stopped) {
            x->bytes -= t.len;
            free(t.posts.p);
            free(t.places.p);
            free(t.skips.p);
            continue;
        }
        shrink_buffer(&t.posts);
        shrink_buffer(&t.places);
        shrink_buffer(&t.skips);
        x->bytes += t.posts.cap + t.places.cap + t.skips.cap;
        memmove(x->texts.p + texts, x->texts.p + t.text, t.len);
        t.text = texts;
        texts += t.len;
        x->terms[n++] = t;
        old_terms += i < x->old_terms;
    }
    x->old_terms = old_terms;
    x->terms_n = n;
    x->texts.len = texts;
    shrink_buffer(&x->texts);
    uint64_t cap = TERMS_MIN;
    while (cap < n)
        cap *= 2;
    index_resize_terms(x, cap);
}

/* Copies kept bytes to the new buffer, and returns where they are now. */
static uint64_t move_stored_text(const nd_index *x, uint64_t was, buffer *kept)
{
    const uint64_t at = kept->len, len = was & 0xFFFFFF;
    if (!was)
        return 0;
    search_buffer_append(kept, x->kept.p + (was >> 24), len);
    return at << 24 | len;
}

static void compact_columns(nd_index *x, const uint32_t *to, buffer *kept)
{
    for (uint32_t f = 0; f < x->fields_n; f++) {
        column *c = &x->columns[f];
        grid_renumber(x, c, to);
        const uint64_t size = x->fields[f].dimension;
        for (uint32_t i = 0; i < x->documents_n; i++) {
            if (to[i] == NONE)
                continue;
            if (c->number)
                c->number[to[i]] = c->number[i];
            if (c->latitude)
                c->latitude[to[i]] = c->latitude[i];
            if (c->vector)
                memmove(c->vector + to[i] * size, c->vector + i * size, size * sizeof(float));
            if (c->given) {
                const uint64_t bit = has_bit(c->given, i);
                c->given[to[i] / 64] = (c->given[to[i] / 64] & ~(1ull << to[i] % 64)) | bit << to[i] % 64;
            }
            if (c->node)
                c->node[to[i]] = c->node[i];
            if (c->kept)
                c->kept[to[i]] = move_stored_text(x, c->kept[i], kept);
            if (c->more)
                c->more[to[i]] = move_stored_text(x, c->more[i], kept);
        }
    }
}

void index_compact(nd_index *x)
{
    uint32_t *to = renumber_documents(x);
    buffer keys = {0}, kept = {0};
    search_buffer_append(&kept, "", 1);
    compact_terms(x, to);
    compact_columns(x, to, &kept);
    index_renumber_nodes(x, to);
    memset(x->alive, 0, bitmap_bytes(x->documents_cap));
    memset(x->served, 0, bitmap_bytes(x->documents_cap));
    memset(x->timed, 0, bitmap_bytes(x->documents_cap));
    for (uint32_t i = 0; i < x->documents_n; i++) {
        if (to[i] == NONE)
            continue;
        document d = x->documents[i];
        const uint64_t key = keys.len;
        search_buffer_append(&keys, x->keys.p + d.key, d.key_len);
        d.key = key;
        x->documents[to[i]] = d;
        x->words[to[i]] = x->words[i];
        x->most[to[i]] = x->most[i];
        x->timed[to[i] / 64] |= (uint64_t)(d.expire_ms != 0) << to[i] % 64;
        x->alive[to[i] / 64] |= 1ull << to[i] % 64;
        if (x->vshards[d.vshard / 8] >> d.vshard % 8 & 1)
            x->served[to[i] / 64] |= 1ull << to[i] % 64;
    }
    x->bytes -= x->keys.len - keys.len + x->kept.len - kept.len;
    free(x->keys.p);
    free(x->kept.p);
    x->keys = keys;
    x->kept = kept;
    x->documents_n = x->live_count;
    x->dead_size = 0;
    if (x->documents_cap > x->live_count + x->live_count / 2 + 4ull)
        index_resize(x, x->live_count + x->live_count / 4 + 4ull);
    x->compactions++;
    x->deletions++;
    free(to);
}
