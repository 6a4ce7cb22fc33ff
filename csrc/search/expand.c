/* expand.c: expands patterns to terms, and counts the documents that contain a term. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <string.h>

#include "search/query_impl.h"

uint32_t search_read_varint(const buffer *posts, uint32_t *at)
{
    uint32_t step = 0;
    for (int shift = 0;; shift += 7) {
        const uint8_t b = posts->p[(*at)++];
        step |= (uint32_t)(b & 127) << shift;
        if (b < 128)
            return step;
    }
}

uint32_t nd_index_document_frequency(nd_index *x, const uint8_t *text, uint32_t len)
{
    const uint32_t i = index_find_term(x, text, len);
    if (i == NONE)
        return 0;
    term *t = &x->terms[i];
    frequency f =
        t->counted.deletions == x->deletions ? t->counted : (frequency){.last = NONE, .deletions = x->deletions};
    for (; f.at < t->posts.len; f.at += 2) {
        const uint32_t number = (f.last == NONE ? 0 : f.last) + search_read_varint(&t->posts, &f.at);
        f.found += number != f.last && has_bit(x->served, number);
        f.last = number;
    }
    t->counted = f;
    return f.found;
}

/* Matches `*` lazily, with backtracking. The cost is at most the text's length times the pattern's. */
static bool matches_wildcard(const uint8_t *p, uint32_t p_len, const uint8_t *t, uint32_t t_len)
{
    uint32_t i = 0, k = 0, star = NONE, from = 0;
    int32_t code;
    while (k < t_len) {
        if (i < p_len && p[i] == '*') {
            star = i++;
            from = k;
        } else if (i < p_len && p[i] == '?') {
            i++;
            k += text_decode_character(t + k, t_len - k, &code);
        } else if (i < p_len && p[i] == t[k]) {
            i++;
            k++;
        } else if (star != NONE) {
            i = star + 1;
            k = from += text_decode_character(t + from, t_len - from, &code);
        } else {
            return false;
        }
    }
    while (i < p_len && p[i] == '*')
        i++;
    return i == p_len;
}

static uint32_t min_u32(uint32_t a, uint32_t b) { return a < b ? a : b; }

int nd_within_edit_distance(const uint8_t *a, uint32_t a_len, const uint8_t *b, uint32_t b_len, uint32_t most)
{
    int32_t word[ND_FUZZY_CHARS_MAX], code;
    uint32_t row[ND_FUZZY_CHARS_MAX + 1], n = 0;
    if (a_len + 4 * most < b_len || b_len + 4 * most < a_len) /* a character has at most four bytes */
        return false;
    for (uint32_t at = 0; at < a_len; n++) {
        if (n == ND_FUZZY_CHARS_MAX)
            return false;
        at += text_decode_character(a + at, a_len - at, &word[n]);
    }
    if (b_len + most < n)
        return false;
    for (uint32_t k = 0; k <= n; k++)
        row[k] = k;
    for (uint32_t i = 1, at = 0; at < b_len; i++) {
        uint32_t before = row[0], best = row[0] = i;
        at += text_decode_character(b + at, b_len - at, &code);
        for (uint32_t k = 1; k <= n; k++) {
            const uint32_t changed = before + (code != word[k - 1]);
            before = row[k];
            row[k] = min_u32(changed, 1 + min_u32(row[k], row[k - 1]));
            best = min_u32(best, row[k]);
        }
        if (best > most)
            return false;
    }
    return row[n] <= most;
}

static bool matches_expansion(uint32_t how, const uint8_t *p, uint32_t p_len, const uint8_t *t, uint32_t t_len)
{
    if (how >= ND_EXPAND_FUZZY)
        return nd_within_edit_distance(p, p_len, t, t_len, how - ND_EXPAND_FUZZY);
    if (how == ND_EXPAND_PATTERN)
        return matches_wildcard(p, p_len, t, t_len);
    if (t_len < p_len)
        return false;
    if (how == ND_EXPAND_INFIX)
        return p_len == 0 || memmem(t, t_len, p, p_len) != NULL;
    return memcmp(how == ND_EXPAND_SUFFIX ? t + t_len - p_len : t, p, p_len) == 0;
}

static bool term_matches(const nd_index *x, const term *t, uint32_t how, const uint8_t *pattern, uint32_t len,
                         uint32_t head)
{
    const uint8_t *text = x->texts.p + t->text;
    if (t->entries == 0 || t->len < head || (head ? memcmp(text, pattern, head) != 0 : text[0] == TAG_MARK))
        return false;
    return matches_expansion(how, pattern + head, len - head, text + head, t->len - head);
}

void match_pattern_documents(const nd_index *x, const nd_node *n, uint64_t *bits)
{
    for (uint32_t i = 0; i < x->terms_n; i++) {
        const term *t = &x->terms[i];
        if (!term_matches(x, t, (uint32_t)n->low, n->text, n->text_len, (uint32_t)n->high))
            continue;
        for (uint32_t at = 0, number = 0; at < t->posts.len; at += 2) {
            number += search_read_varint(&t->posts, &at);
            if (n->fields >> t->posts.p[at] & 1)
                set_bit(bits, number);
        }
    }
}

typedef struct matched_term {
    const uint8_t *text;
    uint32_t len, number;
} matched_term;

static int compare_terms(const void *a, const void *b)
{
    const matched_term *l = a, *r = b;
    const int order = memcmp(l->text, r->text, min_u32(l->len, r->len));
    return order ? order : (l->len > r->len) - (l->len < r->len);
}

uint32_t nd_index_expand_pattern(const nd_index *x, uint32_t how, const uint8_t *pattern, uint32_t len, uint32_t head,
                                 uint32_t *terms, uint32_t n)
{
    uint32_t found = 0, cap = 0;
    matched_term *all = NULL;
    for (uint32_t i = 0; i < x->terms_n; i++) {
        const term *t = &x->terms[i];
        const uint8_t *text = x->texts.p + t->text;
        if (!term_matches(x, t, how, pattern, len, head))
            continue;
        if (found == cap) {
            cap = cap * 2 + 64;
            matched_term *larger = realloc(all, cap * sizeof *all);
            ND_ASSERT(larger);
            all = larger;
        }
        all[found++] = (matched_term){text, t->len, i};
    }
    if (found)
        qsort(all, found, sizeof *all, compare_terms);
    n = min_u32(n, found);
    for (uint32_t i = 0; i < n; i++)
        terms[i] = all[i].number;
    free(all);
    return n;
}

uint32_t nd_index_term(const nd_index *x, uint32_t number, const uint8_t **text)
{
    *text = x->texts.p + x->terms[number].text;
    return x->terms[number].len;
}
