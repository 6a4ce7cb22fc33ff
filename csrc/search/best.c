/* best.c: champion lists, which cache a word's top-scoring documents between queries.
 *
 * Documents with the same term frequency form a class. Within it, shorter documents score higher, whatever the average
 * length and the word's rarity. So a class keeps its first documents by length and then by key, and all that it drops
 * rank after them. If enough documents have a higher frequency, a class keeps only its shortest length. Each query
 * checks whether a dropped document could be among its results, and if so rebuilds the classes.
 */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "search/query_impl.h"

#define KEPT 128      /* documents kept per class */
#define CLASSES 32    /* a word with more classes is searched exhaustively */
#define CHAMPIONS 256 /* words that have a champion list */
#define LONG 16384    /* a word with more postings gets its champion list only at its second query */
#define WORDS_MAX 20  /* most words in an OR query */
#define RARER 8       /* the other words together must be this many times rarer */
#define ANY UINT64_MAX

typedef struct class {
    double term_freq;
    uint32_t count;    /* documents ever added */
    uint32_t shortest; /* least length among the dropped documents, or NONE */
    uint32_t n;
    uint32_t documents[KEPT];
} class;

struct champions { /* the champion list of one word in a set of fields */
    uint64_t fields, used, compactions;
    double least; /* classes with a lower term frequency keep no documents */
    uint32_t term;
    uint32_t at, last;  /* offset reached in the posting list, and the last document there */
    uint32_t found;     /* number of served documents with the word */
    uint32_t deletions; /* `found` is valid while this equals the index's counter */
    uint32_t serves;
    uint32_t classes_n;
    uint8_t number[CLASSES]; /* by term frequency: 1 + the class */
    bool scattered;          /* there are too many classes */
    class *classes;
};

void free_champion_lists(nd_index *x)
{
    for (uint32_t i = 0; x->champions && i < CHAMPIONS; i++)
        free(x->champions[i].classes);
    free(x->champions);
}

/* Returns the word's champion list. A new one replaces the least recently used. */
static champions *champion_list_for(nd_index *x, uint32_t term, uint64_t fields)
{
    /* The cache is four-way set-associative. */
    const uint64_t first = (term * 0x9E3779B97F4A7C15u ^ fields * 0xC2B2AE3D27D4EB4Fu) >> 58 << 2;
    if (!x->champions) {
        x->champions = calloc(CHAMPIONS, sizeof *x->champions);
        ND_ASSERT(x->champions);
    }
    champions *oldest = &x->champions[first];
    for (uint64_t i = first; i < first + 4; i++) {
        champions *c = &x->champions[i];
        if (c->used && c->term == term && c->fields == fields && c->compactions == x->compactions &&
            c->serves == x->serves)
            return c;
        oldest = c->used < oldest->used ? c : oldest;
    }
    *oldest = (champions){
        .fields = fields, .compactions = x->compactions, .term = term, .serves = x->serves, .classes = oldest->classes};
    return oldest;
}

static bool ranks_before(const nd_index *x, uint32_t a, uint32_t b)
{
    if (x->words[a] != x->words[b])
        return x->words[a] < x->words[b];
    return compare_keys(x, a, b) < 0;
}

static class *frequency_class(champions *c, double term_freq)
{
    const uint32_t times =
        term_freq < CLASSES ? (uint32_t)term_freq : 0; /* a direct lookup for most words, without branch misses */
    const bool whole = term_freq == times;
    if (whole && c->number[times])
        return &c->classes[c->number[times] - 1];
    for (uint32_t i = 0; i < c->classes_n; i++)
        if (c->classes[i].term_freq == term_freq)
            return &c->classes[i];
    if (c->classes_n == CLASSES ||
        !(term_freq > 0)) { /* in a field of weight 0, shorter documents do not score higher */
        c->scattered = true;
        return NULL;
    }
    class *more = realloc(c->classes, (c->classes_n + 1) * sizeof *more);
    ND_ASSERT(more);
    c->classes = more;
    more[c->classes_n] = (class){.term_freq = term_freq, .shortest = NONE};
    c->number[times] = whole ? (uint8_t)(c->classes_n + 1) : c->number[times];
    return &more[c->classes_n++];
}

static void record_dropped_document(const nd_index *x, class *of, uint32_t document)
{
    of->shortest = x->words[document] < of->shortest ? x->words[document] : of->shortest;
}

static void add_to_champion_list(const nd_index *x, champions *c, uint32_t document, double term_freq)
{
    class *of = frequency_class(c, term_freq);
    if (!of)
        return;
    of->count++;
    const bool dropped = of->shortest != NONE || of->n == KEPT;
    if (term_freq < c->least || (dropped && (of->n == 0 || ranks_before(x, of->documents[of->n - 1], document)))) {
        record_dropped_document(x, of, document);
        return;
    }
    uint32_t low = 0, high = of->n;
    while (low < high) {
        const uint32_t middle = (low + high) / 2;
        if (ranks_before(x, of->documents[middle], document))
            low = middle + 1;
        else
            high = middle;
    }
    if (of->n == KEPT)
        record_dropped_document(x, of, of->documents[--of->n]);
    memmove(&of->documents[low + 1], &of->documents[low], (of->n - low) * sizeof *of->documents);
    of->documents[low] = document;
    of->n++;
}

/* Processes the word's new postings. Unless `adds`, documents are only counted. */
static void read_new_postings(const nd_index *x, champions *c, bool adds)
{
    const buffer *posts = &x->terms[c->term].posts;
    double term_freq = 0;
    uint32_t open = NONE;
    while (c->at < posts->len) {
        const uint32_t number = (c->last == NONE ? 0 : c->last) + search_read_varint(posts, &c->at);
        const uint8_t field = posts->p[c->at], many = posts->p[c->at + 1];
        c->at += 2;
        c->last = number;
        if (!(c->fields >> field & 1) || !has_bit(x->served, number))
            continue;
        if (open != number) {
            if (adds && open != NONE)
                add_to_champion_list(x, c, open, term_freq);
            c->found++;
            open = number;
            term_freq = 0;
        }
        term_freq += many * x->text_weight[field];
    }
    if (adds && open != NONE)
        add_to_champion_list(x, c, open, term_freq);
}

static void rescan_postings(const nd_index *x, champions *c, bool adds)
{
    c->found = c->at = 0;
    c->last = NONE;
    c->deletions = x->deletions;
    if (adds) {
        c->classes_n = 0;
        memset(c->number, 0, sizeof c->number);
    }
    read_new_postings(x, c, adds);
}

/* Chooses the classes that keep documents, from the highest term frequency down until there are enough. */
static void choose_frequency_classes_to_keep(const nd_index *x, champions *c)
{
    c->least = INFINITY;
    rescan_postings(x, c, true);
    for (uint32_t enough = 0; enough < 2 * KEPT && c->least > 0;) {
        double next = 0;
        for (uint32_t i = 0; i < c->classes_n; i++)
            next =
                c->classes[i].term_freq < c->least && c->classes[i].term_freq > next ? c->classes[i].term_freq : next;
        for (uint32_t i = 0; i < c->classes_n; i++)
            enough += c->classes[i].term_freq == next ? c->classes[i].count : 0;
        c->least = next;
    }
    rescan_postings(x, c, true);
}

/* ---- scores: an OR adds up its terms' scores, and a word its forms' frequencies ---- */

static double term_share(const nd_query *q, const nd_node *n, double term_freq, uint32_t words)
{
    return q->nodes[0].op == ND_NODE_FORMS ? n->weight * term_freq : word_score(q, n, term_freq, words);
}

static double score_of_shares(const nd_query *q, double sum, uint32_t words)
{
    return q->nodes[0].op == ND_NODE_FORMS ? word_score(q, &q->nodes[0], sum, words) : sum;
}

/* Returns the score of a document that has no other term of the query. */
static double score_of_term(const nd_query *q, const nd_node *n, double term_freq, uint32_t words)
{
    return score_of_shares(q, term_share(q, n, term_freq, words), words);
}

/* ---- rarer words beside a frequent one, as "bikes" is beside "bike" ---- */

typedef struct rare_word_match { /* a document with one of the rarer words */
    uint32_t document, node;
    double term_freq, score; /* score: the total of all words, in each document's first item */
} rare_word_match;

typedef struct rare_word_matches {
    rare_word_match *of;
    uint32_t n, documents, alone; /* alone: documents without the frequent word */
} rare_word_matches;

static int compare_documents(const void *a, const void *b)
{
    const rare_word_match *l = a, *r = b;
    if (l->document != r->document)
        return l->document < r->document ? -1 : 1;
    return (l->node > r->node) - (l->node < r->node);
}

static void add_rare_word_matches(const nd_query *q, uint32_t i, rare_word_matches *o)
{
    const nd_index *x = q->x;
    const buffer *posts = &x->terms[q->cursors[i].term].posts;
    for (uint32_t at = 0, number = 0; at < posts->len; at += 2) {
        number += search_read_varint(posts, &at);
        const uint8_t field = posts->p[at], many = posts->p[at + 1];
        if (!(q->nodes[i].fields >> field & 1) || !has_bit(x->served, number))
            continue;
        if (!o->n || o->of[o->n - 1].document != number || o->of[o->n - 1].node != i)
            o->of[o->n++] = (rare_word_match){.document = number, .node = i};
        o->of[o->n - 1].term_freq += many * x->text_weight[field];
    }
}

/* Returns the word's frequency in the document. Calls with the same `place` must have rising document numbers. */
static double term_frequency(const nd_query *q, uint32_t i, uint32_t document, skip *place, uint32_t *entry)
{
    const nd_index *x = q->x;
    const term *t = &x->terms[q->cursors[i].term];
    const skip *skips = (const skip *)(const void *)t->skips.p;
    double term_freq = 0;
    for (uint32_t k = *entry / SKIP_EVERY; k < t->skips.len / sizeof(skip) && skips[k].doc < document; k++) {
        *place = skips[k];
        *entry = (k + 1) * SKIP_EVERY;
    }
    while (place->at < t->posts.len) {
        uint32_t at = place->at;
        const uint32_t number = place->doc + search_read_varint(&t->posts, &at);
        if (number > document)
            break;
        const uint8_t field = t->posts.p[at], many = t->posts.p[at + 1];
        if (number == document && q->nodes[i].fields >> field & 1)
            term_freq += many * x->text_weight[field];
        *place = (skip){.doc = number, .at = at + 2};
        ++*entry;
    }
    return term_freq;
}

/* Finds the documents of the rarer words, with their total scores. Words are summed in query order, as everywhere. */
static void find_rare_word_matches(const nd_query *q, uint32_t frequent, rare_word_matches *o)
{
    uint64_t room = 0;
    skip place = {0};
    uint32_t entry = 0;
    for (uint32_t i = 1; i < q->nodes_n; i++)
        room += i == frequent || q->cursors[i].term == NONE ? 0 : q->x->terms[q->cursors[i].term].entries;
    o->of = malloc((room + 1) * sizeof *o->of);
    ND_ASSERT(o->of);
    for (uint32_t i = 1; i < q->nodes_n; i++)
        if (i != frequent && q->cursors[i].term != NONE)
            add_rare_word_matches(q, i, o);
    qsort(o->of, o->n, sizeof *o->of, compare_documents);
    for (uint32_t from = 0, to; from < o->n; from = to) {
        const uint32_t document = o->of[from].document, words = q->x->words[document];
        const double term_freq = term_frequency(q, frequent, document, &place, &entry);
        double sum = 0;
        bool added = false;
        for (to = from; to < o->n && o->of[to].document == document; to++) {
            if (!added && o->of[to].node > frequent) {
                sum += term_share(q, &q->nodes[frequent], term_freq, words);
                added = true;
            }
            sum += term_share(q, &q->nodes[o->of[to].node], o->of[to].term_freq, words);
        }
        sum += added ? 0 : term_share(q, &q->nodes[frequent], term_freq, words);
        o->of[o->documents++] = (rare_word_match){.document = document, .score = score_of_shares(q, sum, words)};
        o->alone += term_freq == 0;
    }
}

static bool has_rare_word(const rare_word_matches *o, uint32_t document)
{
    uint32_t low = 0, high = o->documents;
    while (low < high) {
        const uint32_t middle = (low + high) / 2;
        if (o->of[middle].document == document)
            return true;
        if (o->of[middle].document < document)
            low = middle + 1;
        else
            high = middle;
    }
    return false;
}

/* ---- a query ---- */

static nd_hit make_hit(const nd_query *q, const nd_node *n, const class *of, uint32_t document)
{
    const double score = score_of_term(q, n, of->term_freq, q->x->words[document]);
    return (nd_hit){.document = document, .score = score, .order = score};
}

/* Whether a document that the class has dropped may be better than the last hit. */
static bool may_have_dropped_better_hit(const nd_query *q, const nd_node *n, const class *of)
{
    if (of->shortest == NONE || q->wanted.hits_max == 0)
        return false;
    if (q->hits_n < q->wanted.hits_max)
        return true;
    if (score_of_term(q, n, of->term_freq, of->shortest) < q->hits[0].score)
        return false;
    const nd_hit last = of->n ? make_hit(q, n, of, of->documents[of->n - 1]) : (nd_hit){0};
    return of->n == 0 || query_compare_hits(q, &q->hits[0], &last) > 0;
}

/* Takes the best of the cached documents and the rarer words'. Returns false if better ones may exist. */
static bool select_top_hits(nd_query *q, const nd_node *n, champions *c, const rare_word_matches *o)
{
    bool whole = true;
    q->hits_n = 0;
    for (uint32_t i = 0; i < o->documents; i++)
        query_keep_if_top(q, (nd_hit){.document = o->of[i].document, .score = o->of[i].score, .order = o->of[i].score});
    for (uint32_t i = 0; i < c->classes_n; i++) {
        class *of = &c->classes[i];
        uint32_t left = 0;
        for (uint32_t k = 0; k < of->n; k++)
            if (has_bit(q->x->served, of->documents[k]))
                of->documents[left++] = of->documents[k];
        of->n = left;
        for (uint32_t k = 0, taken = 0; k < left && taken < q->wanted.hits_max; k++) {
            if (has_rare_word(o, of->documents[k]))
                continue;
            query_keep_if_top(q, make_hit(q, n, of, of->documents[k]));
            taken++;
        }
    }
    for (uint32_t i = 0; i < c->classes_n; i++)
        whole &= !may_have_dropped_better_hit(q, n, &c->classes[i]);
    return whole;
}

/* Whether the index still holds a document that has expired. */
static bool has_expired_documents(nd_index *x, int64_t now_ms)
{
    if (now_ms < x->soonest_ms)
        return false;
    x->soonest_ms = INT64_MAX;
    for (uint32_t k = 0; k < x->documents_n; k += 64)
        for (uint64_t left = x->timed[k / 64] & x->alive[k / 64]; left; left &= left - 1) {
            const int64_t at = x->documents[k + (uint32_t)__builtin_ctzll(left)].expire_ms;
            x->soonest_ms = at < x->soonest_ms ? at : x->soonest_ms;
        }
    return now_ms >= x->soonest_ms;
}

/* Returns the dominant word of a one-word or OR query, or NONE for other queries or if no word dominates. */
static uint32_t dominant_word(const nd_query *q)
{
    uint32_t found = NONE;
    uint64_t most = 0, all = 0;
    const bool has_forms = q->nodes[0].op == ND_NODE_FORMS && q->nodes[0].weight > 0;
    const bool several = (has_forms || q->nodes[0].op == ND_NODE_OR) && q->nodes_n <= WORDS_MAX;
    for (uint32_t i = several; i < q->nodes_n; i++) {
        if (q->nodes[i].op != ND_NODE_TERM || (!several && i) || !(q->nodes[i].weight > 0))
            return NONE;
        const uint64_t entries = q->cursors[i].term == NONE ? 0 : q->x->terms[q->cursors[i].term].entries;
        found = entries > most ? i : found;
        most = entries > most ? entries : most;
        all += entries;
    }
    return all - most <= most / RARER ? found : NONE;
}

bool search_champion_lists(nd_query *q)
{
    nd_index *x = q->x;
    const uint32_t i = dominant_word(q);
    rare_word_matches o = {0};
    if (i == NONE || q->wanted.scorer || q->wanted.by != ND_BY_SCORE || !q->scored || q->wanted.hits_max > KEPT ||
        has_expired_documents(x, q->wanted.now_ms))
        return false;
    const nd_node *n = &q->nodes[i];
    champions *c = champion_list_for(x, q->cursors[i].term, n->fields);
    const bool first = c->used == 0;
    c->used = ++x->asked;
    if (first && x->terms[c->term].entries > LONG)
        return false;
    if (c->at == 0)
        choose_frequency_classes_to_keep(x, c);
    else
        read_new_postings(x, c, true);
    if (c->scattered)
        return false;
    if (q->nodes_n > 1)
        find_rare_word_matches(q, i, &o);
    if (!select_top_hits(q, n, c, &o)) {
        c->least = 0; /* let every class keep documents, which always suffices */
        rescan_postings(x, c, true);
        select_top_hits(q, n, c, &o);
    }
    if (c->fields != ANY && c->deletions != x->deletions)
        rescan_postings(x, c, false);
    q->found = o.alone + (c->fields == ANY ? nd_index_document_frequency(x, n->text, n->text_len) : c->found);
    free(o.of);
    return true;
}
