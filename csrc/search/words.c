/* words.c: the documents of a query's words and phrases, and what these add to scores (BM25). */
#include <stdlib.h>
#include <string.h>

#include "search/query_impl.h"

#define K1 1.2 /* how much another mention counts, and how much a long document takes from it */
#define B 0.75
#define FREQUENT 8 /* a word is frequent that has more entries than an eighth of the documents, */
#define FREQUENT_MIN 8192
#define GAINS_WORDS 256u
#define GAINS_TIMES 24u

/* Entries of earlier windows are passed over in one go. */
static cursor catch_up(const nd_query *q, const term *t, cursor c)
{
    const skip *skips = (const skip *)(const void *)t->skips.p;
    const uint64_t n = t->skips.len / sizeof(skip);
    for (uint32_t k = c.entry / SKIP_EVERY; k < n && skips[k].doc < q->first; k++)
        c = (cursor){skips[k].doc, skips[k].at, skips[k].place, (k + 1) * SKIP_EVERY, c.term, NULL, c.gains};
    return c;
}

static inline uint32_t read_step(const uint8_t *p, const uint8_t **next)
{
    uint32_t step = *p & 127;
    for (uint32_t shift = 7; *p++ > 127; shift += 7)
        step |= (uint32_t)(*p & 127) << shift;
    *next = p;
    return step;
}

/* The score that a word adds by one of the other scorers. */
static double other_gain(const nd_query *q, const nd_node *n, double often, uint32_t number)
{
    const nd_index *x = q->x;
    switch (q->wanted.scorer) {
    case ND_SCORER_TFIDF:
        return n->weight * often / x->most[number];
    case ND_SCORER_DOCNORM:
        return n->weight * often / x->words[number];
    case ND_SCORER_BM25:
        return n->weight * often / (often + K1 * (0.5 + 0.5 * q->wanted.average));
    default:
        return n->weight * often;
    }
}

double word_gain(const nd_query *q, const nd_node *n, double often, uint32_t words)
{
    return n->weight * often * (K1 + 1) / (often + K1 * (1 - B) + K1 * B * q->per_average * words);
}

static inline void count_word(const nd_query *q, uint32_t i, uint32_t number, double often, double *scores)
{
    if (q->only && !has_bit(q->only, number - q->first))
        return;
    if (q->wanted.scorer) {
        scores[number - q->first] += often > 0 ? other_gain(q, &q->nodes[i], often, number) : 0;
        return;
    }
    const uint32_t words = q->x->words[number], times = (uint32_t)often;
    const double *gains = q->cursors[i].gains;
    const bool known = gains && words < GAINS_WORDS && often < GAINS_TIMES && often == times;
    scores[number - q->first] += known ? gains[times * GAINS_WORDS + words] : word_gain(q, &q->nodes[i], often, words);
}

/* The gains of a frequent word, as a division takes longer than all else that is done for a document. */
static double *gains_of(const nd_query *q, const nd_node *n)
{
    double *gains = malloc(GAINS_TIMES * GAINS_WORDS * sizeof *gains);
    ND_ASSERT(gains);
    for (uint32_t i = 0; i < GAINS_TIMES * GAINS_WORDS; i++)
        gains[i] = word_gain(q, n, i / GAINS_WORDS, i % GAINS_WORDS);
    return gains;
}

/* The same as eval_term does, for a term of so many documents that each one in the window is looked at: nothing in these loops depends on
 * what is in the lists, but for their ends. */
static void eval_frequent(nd_query *q, uint32_t i, uint64_t *out, double *scores)
{
    const nd_node *n = &q->nodes[i];
    const term *t = &q->x->terms[q->cursors[i].term];
    cursor c = catch_up(q, t, q->cursors[i]);
    const uint8_t *p = t->posts.p + c.at, *end = t->posts.p + t->posts.len, *next;
    const double *gains = scores ? q->cursors[i].gains : NULL;
    const uint32_t *words = q->x->words + q->first;
    uint8_t there[WINDOW];
    uint32_t times[WINDOW] = {0}, weights[ND_INDEX_TEXTS_MAX];
    uint32_t before = 0; /* passed over, as the window begins later */
    for (uint32_t f = 0; f < ND_INDEX_TEXTS_MAX; f++)
        weights[f] = n->fields >> f & 1 ? gains ? (uint32_t)q->x->text_weight[f] : 1 : 0;
    while (p < end) {
        const uint32_t number = c.number + read_step(p, &next);
        if (number >= q->first + WINDOW)
            break;
        *(number >= q->first ? &times[number - q->first] : &before) += next[1] * weights[next[0]];
        c.number = number;
        c.place += next[1];
        c.entry++;
        p = next + 2;
    }
    c.at = (uint32_t)(p - t->posts.p);
    q->cursors[i] = c;
    for (uint32_t d = 0; d < WINDOW; d++)
        there[d] = times[d] != 0;
    for (uint32_t k = 0; k < WINDOW / 8; k++) { /* eight bytes become eight bits */
        uint64_t eight;
        memcpy(&eight, there + 8 * k, 8);
        ((uint8_t *)out)[k] = (uint8_t)((eight * 0x0102040810204080u) >> 56);
    }
    for (uint32_t d = 0; gains && d < WINDOW && d < q->x->documents_n - q->first; d++) {
        const bool known = (times[d] < GAINS_TIMES) & (words[d] < GAINS_WORDS);
        scores[d] += known ? gains[times[d] * GAINS_WORDS + words[d]] : word_gain(q, n, times[d], words[d]);
    }
}

/* The term's documents in this window. where: of each its first position and how many, if asked for. This is the loop that takes the
 * time of most queries: so its state lies in registers. */
static void eval_term(nd_query *q, uint32_t i, uint64_t *out, double *scores, uint32_t (*where)[2])
{
    const nd_node *n = &q->nodes[i];
    memset(out, 0, WINDOW / 8);
    if (q->cursors[i].term == NONE)
        return;
    const term *t = &q->x->terms[q->cursors[i].term];
    if (!where && q->cursors[i].gains) {
        eval_frequent(q, i, out, n->weight != 0 ? scores : NULL);
        return;
    }
    cursor c = catch_up(q, t, q->cursors[i]);
    const double *weight = q->x->text_weight;
    const uint8_t *posts = t->posts.p, *end = posts + t->posts.len, *p = posts + c.at;
    const uint64_t fields = n->fields;
    uint32_t open = NONE; /* the document whose mentions are being added up */
    double often = 0;
    scores = n->weight != 0 ? scores : NULL;
    while (p < end) {
        const uint8_t *next;
        const uint32_t step = read_step(p, &next);
        if (c.number + step >= q->first + WINDOW)
            break;
        c.number += step;
        const uint8_t field = next[0], many = next[1];
        if (c.number >= q->first && fields >> field & 1) {
            const uint32_t d = c.number - q->first;
            if (open != c.number) {
                if (scores && open != NONE)
                    count_word(q, i, open, often, scores);
                set_bit(out, d);
                if (where)
                    where[d][0] = c.place;
                open = c.number;
                often = 0;
            }
            if (where)
                where[d][1] = c.place + many - where[d][0];
            often += many * weight[field];
        }
        p = next + 2;
        c.place += many;
        c.entry++;
    }
    if (scores && open != NONE)
        count_word(q, i, open, often, scores);
    c.at = (uint32_t)(p - posts);
    q->cursors[i] = c;
}

/* Whether the words stand in their order, with at most `slack` others between them. */
static bool stands(const nd_query *q, uint32_t i, uint32_t d, uint32_t words, uint32_t slack)
{
#define AT(w, k) position_at(&q->x->terms[q->cursors[i + 1 + (w)].term], k)
    uint32_t (*where)[WINDOW][2] = (void *)q->places;
    for (uint32_t a = 0; a < where[0][d][1]; a++) {
        const uint32_t begin = AT(0, where[0][d][0] + a);
        uint32_t last = begin, w = 1;
        for (; w < words; w++) {
            uint32_t b = 0;
            while (b < where[w][d][1] && AT(w, where[w][d][0] + b) <= last)
                b++;
            if (b == where[w][d][1] || AT(w, where[w][d][0] + b) > begin + w + slack)
                break;
            last = AT(w, where[w][d][0] + b);
        }
        if (w == words)
            return true;
    }
    return false;
#undef AT
}

/* Whether the words stand near each other in any order. Passes over the places that it has looked at. */
static bool stands_near(const nd_query *q, uint32_t i, uint32_t d, uint32_t words, uint32_t slack)
{
    uint32_t (*where)[WINDOW][2] = (void *)q->places;
    for (;;) {
        uint32_t first = 0, low = UINT32_MAX, high = 0;
        for (uint32_t w = 0; w < words; w++) {
            if (where[w][d][1] == 0)
                return false;
            const uint32_t at = position_at(&q->x->terms[q->cursors[i + 1 + w].term], where[w][d][0]);
            first = at < low ? w : first;
            low = at < low ? at : low;
            high = at > high ? at : high;
        }
        if (high - low < words + slack)
            return true;
        where[first][d][0]++;
        where[first][d][1]--;
    }
}

void eval_phrase(nd_query *q, uint32_t i, uint64_t *out, double *scores)
{
    const uint32_t words = q->nodes[i].size - 1;
    uint32_t (*where)[WINDOW][2] = (void *)q->places;
    uint64_t more[WORDS];
    memset(out, 0xFF, WINDOW / 8);
    for (uint32_t w = 0; w < words; w++) {
        eval_term(q, i + 1 + w, more, scores, where[w]);
        for (uint32_t k = 0; k < WORDS; k++)
            out[k] &= more[k];
    }
    for (uint32_t k = 0; k < WORDS; k++)
        for (uint64_t left = out[k]; left; left &= left - 1) {
            const uint32_t d = k * 64 + (uint32_t)__builtin_ctzll(left);
            const uint32_t slack = (uint32_t)q->nodes[i].low;
            if (!(q->nodes[i].high != 0 ? stands_near : stands)(q, i, d, words, slack))
                out[k] &= ~(1ull << d % 64);
        }
}

void eval_word(nd_query *q, uint32_t i, uint64_t *out, double *scores) { eval_term(q, i, out, scores, NULL); }

void prepare_word(nd_query *q, uint32_t i)
{
    const nd_index *x = q->x;
    if (q->cursors[i].term == NONE || x->terms[q->cursors[i].term].entries <= x->documents_n / FREQUENT + FREQUENT_MIN)
        return;
    if (q->nodes[i].weight != 0 && q->wanted.scorer)
        return;
    for (uint32_t f = 0; f < x->fields_n && q->nodes[i].weight != 0; f++) { /* eval_frequent adds whole numbers */
        const double weight = x->fields[f].kind == ND_INDEX_TEXT ? x->fields[f].weight : 1;
        if (!(weight >= 1 && weight < 256) || weight != (uint32_t)weight)
            return;
    }
    q->cursors[i].gains = gains_of(q, &q->nodes[i]);
}
