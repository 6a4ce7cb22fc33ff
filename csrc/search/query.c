/* query.c: see query.h. Every condition yields a bitmap of a window of documents, and words add to scores (words.c). */
#include "search/query.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "search/query_impl.h"

#define FEW 8 /* up to this many matches among 64 documents are checked one by one */

#define EARTH_M 6372797.560856 /* the earth's radius, as in the GEO commands */

/* ---- columns ---- */

static double haversine_metres(double lon1, double lat1, double lon2, double lat2)
{
    const double rad = M_PI / 180, u = sin((lat2 - lat1) * rad / 2), v = sin((lon2 - lon1) * rad / 2);
    return 2 * EARTH_M * asin(sqrt(u * u + cos(lat1 * rad) * cos(lat2 * rad) * v * v));
}

static bool lacks_field(const nd_index *x, uint32_t field, uint32_t number)
{
    const column *c = &x->columns[field];
    if (c->number)
        return isnan(c->number[number]);
    if (c->vector)
        return isnan(c->vector[(uint64_t)number * x->fields[field].dimension]);
    if (c->given)
        return !has_bit(c->given, number);
    return c->kept && c->kept[number] == 0;
}

/* Returns the distance to the nearest of the document's vectors. The document must have one. */
static double nearest_vector_distance(const nd_index *x, uint32_t field, uint32_t number, const float *to)
{
    const uint32_t size = x->fields[field].dimension, metric = x->fields[field].metric;
    double least = vector_distance(metric, x->columns[field].vector + (uint64_t)number * size, to, size);
    for (uint32_t i = index_extra_vector_count(x, field, number); i-- > 0;)
        least = fmin(least, vector_distance(metric, index_extra_vector(x, field, number, i), to, size));
    return least;
}

/* Whether one of a document's further numbers is in the range, or one of its further places in the circle. */
static bool extra_value_matches(const nd_index *x, const nd_node *n, uint64_t more)
{
    const uint8_t *p = x->kept.p + (more >> 24), *end = p + (more & 0xFFFFFF);
    const size_t size = n->op == ND_NODE_CIRCLE ? 16 : 8;
    for (double v[2] = {0}; p < end; p += size) {
        memcpy(v, p, size);
        if (size == 16 ? haversine_metres(n->low, n->high, v[0], v[1]) <= n->radius : v[0] >= n->low && v[0] <= n->high)
            return true;
    }
    return false;
}

static void eval_column(const nd_query *q, const nd_node *n, uint64_t *out)
{
    const nd_index *x = q->x;
    const column *c = &x->columns[n->field];
    const uint32_t end = x->documents_n - q->first < WINDOW ? x->documents_n - q->first : WINDOW;
    memset(out, 0, WINDOW / 8);
    for (uint32_t d = 0; d < end; d++) {
        const uint32_t i = q->first + d;
        bool holds;
        if (n->op == ND_NODE_RANGE)
            holds = c->number[i] >= n->low && c->number[i] <= n->high;
        else if (!has_bit(x->served, i))
            holds = false;
        else if (n->op == ND_NODE_MISSING)
            holds = lacks_field(x, n->field, i);
        else if (lacks_field(x, n->field, i))
            holds = false;
        else
            holds = nearest_vector_distance(x, n->field, i, n->vector) <= n->radius;
        if (!holds && c->number && c->more && c->more[i] && n->op != ND_NODE_MISSING)
            holds = extra_value_matches(x, n, c->more[i]);
        out[d / 64] |= (uint64_t)holds << d % 64;
    }
}

static void eval_circle(const nd_query *q, const nd_node *n, const uint64_t *candidates, uint64_t *out)
{
    const column *c = &q->x->columns[n->field];
    for (uint32_t k = 0; k < WORDS; k++) {
        out[k] = 0;
        for (uint64_t left = candidates[q->first / 64 + k] & q->x->served[q->first / 64 + k]; left; left &= left - 1) {
            const uint32_t i = q->first + k * 64 + (uint32_t)__builtin_ctzll(left);
            if (haversine_metres(n->low, n->high, c->number[i], c->latitude[i]) <= n->radius ||
                (c->more && extra_value_matches(q->x, n, c->more[i])))
                out[k] |= 1ull << i % 64;
        }
    }
}

/* Returns a bitmap of the documents that a KEYS or PATTERN node matches, or that a CIRCLE may match. */
static uint64_t *list_documents(const nd_index *x, const nd_node *n)
{
    uint64_t *found = calloc(bitmap_bytes(x->documents_cap) / 8 + 1, sizeof *found);
    ND_ASSERT(found);
    if (n->op == ND_NODE_CIRCLE) {
        grid_find(&x->columns[n->field], n->low, n->high, n->radius / EARTH_M, found);
        return found;
    }
    if (n->op == ND_NODE_PATTERN) {
        match_pattern_documents(x, n, found);
        return found;
    }
    for (uint32_t at = 0, len; at + 4 <= n->text_len; at += 4 + len) {
        memcpy(&len, n->text + at, 4);
        const uint32_t i = index_find_document(x, n->text + at + 4, len);
        if (i != NONE)
            set_bit(found, i);
    }
    return found;
}

/* ---- trees ---- */

static void eval_node(nd_query *q, uint32_t i, uint64_t *out, double *scores);

static bool is_word(const nd_node *n) { return n->op == ND_NODE_TERM || n->op == ND_NODE_FORMS; }

/* Evaluates a branch of an OR. Its words score only where the whole branch matches. */
static void eval_branch(nd_query *q, uint32_t i, uint64_t *out, double *scores)
{
    const bool best = q->wanted.scorer == ND_SCORER_DISMAX;
    if (!scores || (is_word(&q->nodes[i]) && !best)) {
        eval_node(q, i, out, scores);
        return;
    }
    double own[WINDOW] = {0};
    eval_node(q, i, out, own);
    for (uint32_t k = 0; k < WORDS; k++)
        for (uint64_t left = out[k]; left; left &= left - 1) {
            const uint32_t d = k * 64 + (uint32_t)__builtin_ctzll(left);
            scores[d] = !best ? scores[d] + own[d] : own[d] > scores[d] ? own[d] : scores[d];
        }
}

static void eval_or(nd_query *q, uint32_t i, uint64_t *out, double *scores)
{
    uint64_t more[WORDS];
    memset(out, 0, WINDOW / 8);
    for (uint32_t c = i + 1; c < i + q->nodes[i].size; c += q->nodes[c].size) {
        eval_branch(q, c, more, scores);
        for (uint32_t k = 0; k < WORDS; k++)
            out[k] |= more[k];
    }
}

/* Evaluates an AND. It stops when no match is left; the other cursors catch up later by their skip pointers. */
static void eval_and(nd_query *q, uint32_t i, uint64_t *out, double *scores)
{
    uint64_t more[WORDS], any = 1;
    memset(out, 0xFF, WINDOW / 8);
    for (uint32_t c = i + 1; c < i + q->nodes[i].size && any; c += q->nodes[c].size) {
        eval_node(q, c, more, scores);
        any = 0;
        for (uint32_t k = 0; k < WORDS; k++)
            any |= out[k] &= more[k];
    }
}

static void eval_node(nd_query *q, uint32_t i, uint64_t *out, double *scores)
{
    uint64_t more[WORDS];
    switch (q->nodes[i].op) {
    case ND_NODE_TERM:
        eval_word(q, i, out, scores);
        return;
    case ND_NODE_FORMS:
        eval_forms(q, i, out, scores);
        return;
    case ND_NODE_PHRASE:
        eval_phrase(q, i, out, scores);
        return;
    case ND_NODE_AND:
        eval_and(q, i, out, scores);
        return;
    case ND_NODE_OR:
        eval_or(q, i, out, scores);
        return;
    case ND_NODE_NOT:
        eval_node(q, i + 1, out, NULL);
        for (uint32_t k = 0; k < WORDS; k++)
            out[k] = ~out[k];
        return;
    case ND_NODE_OPTIONAL:
        eval_branch(q, i + 1, more, scores);
        memset(out, 0xFF, WINDOW / 8);
        return;
    case ND_NODE_KEYS:
    case ND_NODE_PATTERN:
        memcpy(out, q->cursors[i].listed + q->first / 64, WINDOW / 8);
        for (uint32_t d = 0; scores && q->nodes[i].weight != 0 && d < WINDOW; d++)
            scores[d] += has_bit(out, d) ? q->nodes[i].weight : 0;
        return;
    case ND_NODE_CIRCLE:
        eval_circle(q, &q->nodes[i], q->cursors[i].listed, out);
        return;
    case ND_NODE_ALL:
        memset(out, 0xFF, WINDOW / 8);
        return;
    default:
        eval_column(q, &q->nodes[i], out);
    }
}

/* ---- the top hits ---- */

static int compare_texts(const uint8_t *a, int64_t a_len, const uint8_t *b, int64_t b_len)
{
    const int order = memcmp(a, b, (size_t)(a_len < b_len ? a_len : b_len));
    return order ? order : (a_len > b_len) - (a_len < b_len);
}

int compare_keys(const nd_index *x, uint32_t a, uint32_t b)
{
    const document *l = &x->documents[a], *r = &x->documents[b];
    return compare_texts(x->keys.p + l->key, l->key_len, x->keys.p + r->key, r->key_len);
}

/* Returns < 0 if a ranks before b. Keys break ties. */
int query_compare_hits(const nd_query *q, const nd_hit *a, const nd_hit *b)
{
    const nd_query_options *w = &q->wanted;
    int order = 0;
    if (w->by == ND_BY_TEXT) {
        const uint8_t *l, *r;
        const int64_t l_len = nd_index_stored_text(q->x, a->document, w->field, &l);
        const int64_t r_len = nd_index_stored_text(q->x, b->document, w->field, &r);
        if (l_len < 0 || r_len < 0)
            order = (l_len < 0) - (r_len < 0);
        else if (q->x->fields[w->field].flags & ND_INDEX_CASELESS)
            order = (w->down ? -1 : 1) * text_compare_folded(l, (uint32_t)l_len, r, (uint32_t)r_len);
        else
            order = w->down ? compare_texts(r, r_len, l, l_len) : compare_texts(l, l_len, r, r_len);
    } else if (isnan(a->order) || isnan(b->order)) {
        order = (int)isnan(a->order) - (int)isnan(b->order);
    } else {
        order = (a->order > b->order) - (a->order < b->order);
        order = w->down ? -order : order;
    }
    if (order)
        return order;
    return compare_keys(q->x, a->document, b->document);
}

static void sift_down(const nd_query *q, uint32_t i, uint32_t n)
{
    nd_hit *h = q->hits;
    for (uint32_t c; (c = 2 * i + 1) < n; i = c) {
        if (c + 1 < n && query_compare_hits(q, &h[c + 1], &h[c]) > 0)
            c++;
        if (query_compare_hits(q, &h[c], &h[i]) <= 0)
            return;
        const nd_hit moved = h[c];
        h[c] = h[i];
        h[i] = moved;
    }
}

void query_keep_if_top(nd_query *q, nd_hit hit)
{
    const nd_query_options *w = &q->wanted;
    if (q->hits_n < w->hits_max) {
        if (q->hits_n == q->hits_cap) {
            q->hits_cap = q->hits_cap * 2 + 64;
            q->hits = realloc(q->hits, q->hits_cap * sizeof *q->hits);
            ND_ASSERT(q->hits);
        }
        q->hits[q->hits_n++] = hit;
        for (uint32_t i = q->hits_n / 2; w->by && q->hits_n == w->hits_max && i-- > 0;)
            sift_down(q, i, q->hits_n);
    } else if (w->by && w->hits_max && query_compare_hits(q, &hit, &q->hits[0]) < 0) {
        q->hits[0] = hit;
        sift_down(q, 0, q->hits_n);
    }
}

/* Computes the hit's sort value. Returns false if it lacks the vector to sort by, and so does not match. */
static bool set_sort_value(const nd_query *q, nd_hit *hit)
{
    const nd_query_options *w = &q->wanted;
    const column *c = &q->x->columns[w->field];
    const uint32_t size = q->x->fields[w->field].dimension;
    hit->order = hit->score;
    if (w->by == ND_BY_NUMBER)
        hit->order = c->number[hit->document];
    if (w->by != ND_BY_DISTANCE)
        return true;
    const float *v = c->vector + (uint64_t)hit->document * size;
    if (isnan(v[0]))
        return false;
    hit->order = nearest_vector_distance(q->x, w->field, hit->document, w->vector);
    return true;
}

/* ---- a query ---- */

/* Whether the query is a conjunction of words. Most documents that have one of them do not match, and need no score. */
static bool is_conjunction(const nd_node *nodes, uint32_t n)
{
    bool found = nodes[0].op == ND_NODE_AND;
    for (uint32_t i = 1; i < n; i++)
        found &= is_word(&nodes[i]) || nodes[i].op == ND_NODE_OR;
    return found;
}

nd_query *nd_query_new(nd_index *x, const nd_node *nodes, uint32_t n, const nd_query_options *wanted)
{
    nd_query *q = calloc(1, sizeof *q);
    uint32_t words = 0, phrase_end = 0;
    ND_ASSERT(q && n);
    *q = (nd_query){.x = x, .nodes = nodes, .nodes_n = n, .wanted = *wanted};
    q->per_average = wanted->average > 0 ? 1 / wanted->average : 0;
    q->cursors = calloc(n, sizeof *q->cursors);
    ND_ASSERT(q->cursors);
    for (uint32_t i = 0; i < n; i++) {
        ND_ASSERT(nodes[i].size && nodes[i].size <= n - i);
        q->scored |= nodes[i].weight != 0;
        q->cursors[i].term = nodes[i].op == ND_NODE_TERM ? index_find_term(x, nodes[i].text, nodes[i].text_len) : NONE;
    }
    if (search_champion_lists(q)) {
        q->first = x->documents_n;
        return q;
    }
    for (uint32_t i = 0; i < n; i++) {
        prepare_word(q, i);
        if (nodes[i].op == ND_NODE_KEYS || nodes[i].op == ND_NODE_PATTERN || nodes[i].op == ND_NODE_CIRCLE)
            q->cursors[i].listed = list_documents(x, &nodes[i]);
        if (i < phrase_end && q->cursors[i].term != NONE && x->terms[q->cursors[i].term].places.len == 0)
            q->cursors[i].term = NONE; /* a tag has no positions */
        if (nodes[i].op == ND_NODE_PHRASE)
            phrase_end = i + nodes[i].size;
        if (nodes[i].op == ND_NODE_PHRASE && nodes[i].size - 1 > words)
            words = nodes[i].size - 1;
    }
    if (words) {
        q->places = malloc(words * sizeof(uint32_t[WINDOW][2]));
        ND_ASSERT(q->places);
    }
    if (q->scored && is_conjunction(nodes, n)) {
        q->saved = malloc(n * sizeof *q->saved);
        ND_ASSERT(q->saved);
    }
    return q;
}

void nd_query_free(nd_query *q)
{
    for (uint32_t i = 0; i < q->nodes_n; i++)
        free(q->cursors[i].listed), free(q->cursors[i].score_table);
    free(q->cursors);
    free(q->frequencies);
    free(q->saved);
    free(q->hits);
    free(q->places);
    free(q->matches);
    free(q);
}

/* Clears the bits of expired documents. */
static uint64_t clear_expired_matches(const nd_query *q, uint64_t found, uint32_t first)
{
    for (uint64_t left = found & q->x->timed[first / 64]; left; left &= left - 1) {
        const uint32_t d = (uint32_t)__builtin_ctzll(left);
        if (q->x->documents[first + d].expire_ms <= q->wanted.now_ms)
            found &= ~(1ull << d);
    }
    return found;
}

/* Computes the matches of the window, and their scores. The scores of other documents are undefined. */
static void eval_with_scores(nd_query *q, uint64_t *out, double *scores)
{
    uint64_t matches[WORDS], any = 0;
    if (q->saved) {
        memcpy(q->saved, q->cursors, q->nodes_n * sizeof *q->saved);
        eval_node(q, 0, out, NULL);
        for (uint32_t k = 0; k < WORDS; k++)
            any |= matches[k] = out[k];
        if (!any)
            return;
        memcpy(q->cursors, q->saved, q->nodes_n * sizeof *q->saved);
        q->only = matches;
    }
    memset(scores, 0, WINDOW * sizeof *scores);
    eval_node(q, 0, out, scores);
    q->only = NULL;
}

/* Whether any of 64 scores reaches `least`. */
static bool any_score_reaches(const double *scores, double least)
{
    bool any = false;
    for (uint32_t d = 0; d < 64; d++)
        any |= scores[d] >= least;
    return any;
}

void query_match_document_window(nd_query *q, uint64_t *out)
{
    eval_node(q, 0, out, NULL);
    for (uint32_t k = 0; k < WORDS; k++)
        out[k] = clear_expired_matches(q, out[k] & q->x->served[q->first / 64 + k], q->first + k * 64);
}

void query_add_match(nd_query *q, uint32_t document)
{
    nd_hit hit = {.document = document};
    if (!set_sort_value(q, &hit))
        return;
    q->found++;
    query_keep_if_top(q, hit);
}

int nd_query_run(nd_query *q, uint32_t windows)
{
    const nd_index *x = q->x;
    if (is_knn_query(q))
        return knn_run(q, windows);
    const bool scored = q->scored, by_score = q->wanted.by == ND_BY_SCORE;
    for (; windows && q->first < x->documents_n; q->first += WINDOW, windows--) {
        uint64_t out[WORDS];
        double scores[WINDOW];
        if (scored)
            eval_with_scores(q, out, scores);
        else
            eval_node(q, 0, out, NULL);
        for (uint32_t k = 0; k < WORDS; k++) {
            if (!out[k])
                continue;
            uint64_t left = clear_expired_matches(q, out[k] & x->served[q->first / 64 + k], q->first + k * 64);
            const int matches = __builtin_popcountll(left);
            if (by_score)
                q->found += (uint64_t)matches;
            const bool full = by_score && q->hits_n == q->wanted.hits_max;
            if (full &&
                (!q->hits_n || (scored && matches > FEW && !any_score_reaches(scores + k * 64, q->hits[0].score))))
                continue; /* the common case */
            for (; left; left &= left - 1) {
                const uint32_t d = k * 64 + (uint32_t)__builtin_ctzll(left);
                nd_hit hit = {.document = q->first + d, .score = scored ? scores[d] : 0};
                if (full && hit.score < q->hits[0].score)
                    continue;
                if (!set_sort_value(q, &hit))
                    continue;
                q->found += !by_score;
                query_keep_if_top(q, hit);
            }
        }
    }
    return q->first < x->documents_n;
}

uint64_t nd_query_hits(nd_query *q, const nd_hit **hits, uint32_t *n)
{
    if (q->wanted.by && !q->sorted) {
        for (uint32_t i = q->hits_n / 2; i-- > 0;)
            sift_down(q, i, q->hits_n);
        for (uint32_t i = q->hits_n; i-- > 1;) {
            const nd_hit last = q->hits[0];
            q->hits[0] = q->hits[i];
            q->hits[i] = last;
            sift_down(q, 0, i);
        }
        q->sorted = true;
    }
    *hits = q->hits;
    *n = q->hits_n;
    return q->found;
}

/* ---- documents ---- */

uint32_t nd_index_key(const nd_index *x, uint32_t number, const uint8_t **key)
{
    *key = x->keys.p + x->documents[number].key;
    return x->documents[number].key_len;
}

double nd_index_numeric_value(const nd_index *x, uint32_t number, uint32_t field)
{
    return x->columns[field].number ? x->columns[field].number[number] : NAN;
}

double nd_index_latitude(const nd_index *x, uint32_t number, uint32_t field)
{
    return x->columns[field].latitude[number];
}

int64_t nd_index_stored_text(const nd_index *x, uint32_t number, uint32_t field, const uint8_t **text)
{
    const uint64_t *kept = x->columns[field].kept;
    if (!kept || kept[number] == 0)
        return -1;
    *text = x->kept.p + (kept[number] >> 24);
    return (int64_t)(kept[number] & 0xFFFFFF);
}
