/* words.c: the documents of a query's words and phrases, and what these add to scores (BM25). */
#include <stdlib.h>
#include <string.h>

#include "search/query_impl.h"

#define K1 1.2 /* BM25's parameters: term frequency saturation and length normalization */
#define B 0.75
#define FREQUENT 8 /* a word is frequent if it has more postings than an eighth of the documents */
#define FREQUENT_MIN 8192
#define GAINS_WORDS 256u
#define GAINS_TIMES 24u

/* Skips the entries of earlier windows. */
static cursor skip_to_window(const nd_query *q, const term *t, cursor c)
{
    const skip *skips = (const skip *)(const void *)t->skips.p;
    const uint64_t n = t->skips.len / sizeof(skip);
    for (uint32_t k = c.entry / SKIP_EVERY; k < n && skips[k].doc < q->first; k++)
        c = (cursor){skips[k].doc, skips[k].at, skips[k].place, (k + 1) * SKIP_EVERY, c.term, NULL, c.score_table};
    return c;
}

static inline uint32_t read_document_delta(const uint8_t *p, const uint8_t **next)
{
    uint32_t step = *p & 127;
    for (uint32_t shift = 7; *p++ > 127; shift += 7)
        step |= (uint32_t)(*p & 127) << shift;
    *next = p;
    return step;
}

/* Returns a word's score under a scorer other than standard BM25. */
static double score_with_nondefault_scorer(const nd_query *q, const nd_node *n, double term_freq, uint32_t number)
{
    const nd_index *x = q->x;
    switch (q->wanted.scorer) {
    case ND_SCORER_TFIDF:
        return n->weight * term_freq / x->most[number];
    case ND_SCORER_DOCNORM:
        return n->weight * term_freq / x->words[number];
    case ND_SCORER_BM25:
        return n->weight * term_freq / (term_freq + K1 * (0.5 + 0.5 * q->wanted.average));
    default:
        return n->weight * term_freq;
    }
}

double word_score(const nd_query *q, const nd_node *n, double term_freq, uint32_t words)
{
    return n->weight * term_freq * (K1 + 1) / (term_freq + K1 * (1 - B) + K1 * B * q->per_average * words);
}

/* Returns those of 64 matches, from the window's document 64 * k on, that need a score. */
static inline uint64_t matches_to_score(const nd_query *q, const uint64_t *matches, uint32_t k)
{
    return q->only ? matches[k] & q->only[k] : matches[k];
}

/* Adds a term's score to the document's, or only its frequency if `scores` is q->frequencies. */
static inline void add_word_score(const nd_query *q, uint32_t i, uint32_t number, double term_freq, double *scores)
{
    if (q->only && !has_bit(q->only, number - q->first))
        return;
    if (scores == q->frequencies) {
        scores[number - q->first] += q->nodes[i].weight * term_freq;
        return;
    }
    if (q->wanted.scorer) {
        scores[number - q->first] +=
            term_freq > 0 ? score_with_nondefault_scorer(q, &q->nodes[i], term_freq, number) : 0;
        return;
    }
    const uint32_t words = q->x->words[number], times = (uint32_t)term_freq;
    const double *score_table = q->cursors[i].score_table;
    const bool known = score_table && words < GAINS_WORDS && term_freq < GAINS_TIMES && term_freq == times;
    scores[number - q->first] +=
        known ? score_table[times * GAINS_WORDS + words] : word_score(q, &q->nodes[i], term_freq, words);
}

/* Precomputes a frequent word's scores, because the division costs more than all other work per document. */
static double *precompute_scores(const nd_query *q, const nd_node *n)
{
    double *score_table = malloc(GAINS_TIMES * GAINS_WORDS * sizeof *score_table);
    ND_ASSERT(score_table);
    for (uint32_t i = 0; i < GAINS_TIMES * GAINS_WORDS; i++)
        score_table[i] = word_score(q, n, i / GAINS_WORDS, i % GAINS_WORDS);
    return score_table;
}

/* Like eval_term, for a term so frequent that every document in the window is visited. The loops have no data-dependent
 * branches, except for their ends. */
static void eval_frequent_term(nd_query *q, uint32_t i, uint64_t *out, double *scores)
{
    const nd_node *n = &q->nodes[i];
    const term *t = &q->x->terms[q->cursors[i].term];
    cursor c = skip_to_window(q, t, q->cursors[i]);
    const uint8_t *p = t->posts.p + c.at, *end = t->posts.p + t->posts.len, *next;
    const double *score_table = scores ? q->cursors[i].score_table : NULL;
    const uint32_t *words = q->x->words + q->first;
    uint8_t there[WINDOW];
    uint32_t times[WINDOW] = {0}, weights[ND_INDEX_TEXTS_MAX];
    uint32_t before = 0; /* skipped because they precede the window */
    for (uint32_t f = 0; f < ND_INDEX_TEXTS_MAX; f++)
        weights[f] = n->fields >> f & 1 ? score_table ? (uint32_t)q->x->text_weight[f] : 1 : 0;
    while (p < end) {
        const uint32_t number = c.number + read_document_delta(p, &next);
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
    if (scores && scores == q->frequencies) {
        for (uint32_t k = 0; k < WORDS; k++)
            for (uint64_t left = matches_to_score(q, out, k); left; left &= left - 1) {
                const uint32_t d = k * 64 + (uint32_t)__builtin_ctzll(left);
                scores[d] += n->weight * times[d];
            }
        return;
    }
    for (uint32_t d = 0; score_table && d < WINDOW && d < q->x->documents_n - q->first; d++) {
        const bool known = (times[d] < GAINS_TIMES) & (words[d] < GAINS_WORDS);
        scores[d] += known ? score_table[times[d] * GAINS_WORDS + words[d]] : word_score(q, n, times[d], words[d]);
    }
}

/* Finds the term's documents in this window. If given, `where` gets each one's first position and count. This is the
 * hot loop of most queries, so its state is kept in registers. */
static void eval_term(nd_query *q, uint32_t i, uint64_t *out, double *scores, uint32_t (*where)[2])
{
    const nd_node *n = &q->nodes[i];
    memset(out, 0, WINDOW / 8);
    if (q->cursors[i].term == NONE)
        return;
    const term *t = &q->x->terms[q->cursors[i].term];
    if (!where && q->cursors[i].score_table) {
        eval_frequent_term(q, i, out, n->weight != 0 ? scores : NULL);
        return;
    }
    cursor c = skip_to_window(q, t, q->cursors[i]);
    const double *weight = q->x->text_weight;
    const uint8_t *posts = t->posts.p, *end = posts + t->posts.len, *p = posts + c.at;
    const uint64_t fields = n->fields;
    uint32_t open = NONE; /* the document whose occurrences are being added up */
    double term_freq = 0;
    scores = n->weight != 0 ? scores : NULL;
    while (p < end) {
        const uint8_t *next;
        const uint32_t step = read_document_delta(p, &next);
        if (c.number + step >= q->first + WINDOW)
            break;
        c.number += step;
        const uint8_t field = next[0], many = next[1];
        if (c.number >= q->first && fields >> field & 1) {
            const uint32_t d = c.number - q->first;
            if (open != c.number) {
                if (scores && open != NONE)
                    add_word_score(q, i, open, term_freq, scores);
                set_bit(out, d);
                if (where)
                    where[d][0] = c.place;
                open = c.number;
                term_freq = 0;
            }
            if (where)
                where[d][1] = c.place + many - where[d][0];
            term_freq += many * weight[field];
        }
        p = next + 2;
        c.place += many;
        c.entry++;
    }
    if (scores && open != NONE)
        add_word_score(q, i, open, term_freq, scores);
    c.at = (uint32_t)(p - posts);
    q->cursors[i] = c;
}

/* Whether the words occur in order, with at most `slack` others between them. */
static bool phrase_in_order(const nd_query *q, uint32_t i, uint32_t d, uint32_t words, uint32_t slack)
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

/* Whether the words occur near each other in any order. Consumes the positions that it examines. */
static bool phrase_in_any_order(const nd_query *q, uint32_t i, uint32_t d, uint32_t words, uint32_t slack)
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
            if (!(q->nodes[i].high != 0 ? phrase_in_any_order : phrase_in_order)(q, i, d, words, slack))
                out[k] &= ~(1ull << d % 64);
        }
}

void eval_word(nd_query *q, uint32_t i, uint64_t *out, double *scores) { eval_term(q, i, out, scores, NULL); }

void eval_forms(nd_query *q, uint32_t i, uint64_t *out, double *scores)
{
    const nd_node *n = &q->nodes[i];
    uint64_t more[WORDS];
    memset(out, 0, WINDOW / 8);
    for (uint32_t form = i + 1; form < i + n->size; form++) {
        eval_term(q, form, more, scores ? q->frequencies : NULL, NULL);
        for (uint32_t k = 0; k < WORDS; k++)
            out[k] |= more[k];
    }
    for (uint32_t k = 0; scores && k < WORDS; k++)
        for (uint64_t left = matches_to_score(q, out, k); left; left &= left - 1) {
            const uint32_t d = k * 64 + (uint32_t)__builtin_ctzll(left);
            const double term_freq = q->frequencies[d];
            q->frequencies[d] = 0;
            if (!q->wanted.scorer)
                scores[d] += word_score(q, n, term_freq, q->x->words[q->first + d]);
            else if (term_freq > 0)
                scores[d] += score_with_nondefault_scorer(q, n, term_freq, q->first + d);
        }
}

void prepare_word(nd_query *q, uint32_t i)
{
    const nd_index *x = q->x;
    if (q->nodes[i].op == ND_NODE_FORMS && !q->frequencies) {
        q->frequencies = calloc(WINDOW, sizeof *q->frequencies);
        ND_ASSERT(q->frequencies);
    }
    if (q->cursors[i].term == NONE || x->terms[q->cursors[i].term].entries <= x->documents_n / FREQUENT + FREQUENT_MIN)
        return;
    if (q->nodes[i].weight != 0 && q->wanted.scorer)
        return;
    for (uint32_t f = 0; f < x->fields_n && q->nodes[i].weight != 0; f++) { /* eval_frequent_term adds whole numbers */
        const double weight = x->fields[f].kind == ND_INDEX_TEXT ? x->fields[f].weight : 1;
        if (!(weight >= 1 && weight < 256) || weight != (uint32_t)weight)
            return;
    }
    q->cursors[i].score_table = precompute_scores(q, &q->nodes[i]);
}
