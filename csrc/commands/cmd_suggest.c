/* cmd_suggest.c: autocomplete suggestions, stored in a sorted set.
 *
 * All its members have the score 0, so they sort by their bytes:
 *   the lower-case text, 0, the text, 0, the suggestion's score (score.h), its payload
 * Texts with a common prefix are adjacent, whatever their case. Members of another form are skipped.
 */
#include <math.h>

#include "commands/zset.h"

#define TEXT_BYTES_MAX 4096
#define DEFAULT_MAX 5       /* default for MAX */
#define MISSED_MAX 8        /* consecutive mismatches before seeking ahead in the tree */
#define EXACT 2147483648.0f /* the score of an exact match, as in Redis */

typedef struct suggestion {
    nd_arg text, payload;
    double score;
    uint32_t head; /* length of the lower-case text */
} suggestion;

/* Lowercases a two-byte character, which covers most scripts that have case. */
static uint32_t lowercase_letter(uint32_t c)
{
    if ((c >= 0xC0 && c <= 0xDE && c != 0xD7) || (c >= 0x391 && c <= 0x3A9) || (c >= 0x410 && c <= 0x42F))
        return c + 32;
    if (c >= 0x400 && c <= 0x40F)
        return c + 80;
    const bool odd = (c >= 0x139 && c <= 0x148) || (c >= 0x179 && c <= 0x17E);
    if (odd)
        return c + (c & 1);
    const bool even =
        (c >= 0x100 && c <= 0x137 && c != 0x130) || (c >= 0x14A && c <= 0x177) || (c >= 0x460 && c <= 0x481);
    return even ? c | 1 : c;
}

/* Lowercases in place. Suggestions are stored with this folding, so it must never change. */
static void fold_case(uint8_t *p, uint32_t len)
{
    for (uint32_t i = 0; i < len; i++) {
        if ((uint8_t)(p[i] - 'A') < 26) {
            p[i] |= 32;
        } else if (p[i] >= 0xC3 && p[i] <= 0xDF && i + 1 < len && (p[i + 1] & 0xC0) == 0x80) {
            const uint32_t c = lowercase_letter((uint32_t)(p[i] & 31) << 6 | (p[i + 1] & 63));
            p[i] = (uint8_t)(0xC0 | c >> 6);
            p[++i] = (uint8_t)(0x80 | (c & 63));
        }
    }
}

static bool decode_suggestion(const nd_elem *e, suggestion *s)
{
    const uint8_t *p = e->key.ptr + SCORE_BYTES, *end = e->key.ptr + e->key.len;
    const uint8_t *zero = p < end ? memchr(p, 0, (size_t)(end - p)) : NULL;
    if (!zero || zero - p > TEXT_BYTES_MAX || 2 * (zero - p) + 2 + SCORE_BYTES > end - p || zero[1 + (zero - p)] != 0)
        return false;
    s->head = (uint32_t)(zero - p);
    s->text = (nd_arg){zero + 1, s->head};
    s->score = score_decode(zero + 1 + s->head + 1);
    s->payload.ptr = zero + 1 + s->head + 1 + SCORE_BYTES;
    s->payload.len = (uint32_t)(end - s->payload.ptr);
    return !isnan(s->score);
}

/* Allocates the prefix of the text's member, up to its score, with `more` spare bytes after it. */
static uint8_t *alloc_member_prefix(nd_cmd *c, const nd_arg *text, uint32_t more, uint32_t *len)
{
    if (text->len == 0 || text->len > TEXT_BYTES_MAX || memchr(text->ptr, 0, text->len))
        cmd_error(c, "ERR a suggestion has 1 to 4096 bytes, none of them zero");
    if (cmd_stopped(c))
        return NULL;
    *len = 2 * text->len + 2;
    uint8_t *p = malloc(*len + SCORE_BYTES + (size_t)more);
    ND_ASSERT(p);
    memcpy(p, text->ptr, text->len);
    fold_case(p, text->len);
    p[text->len] = 0;
    memcpy(p + text->len + 1, text->ptr, text->len);
    p[2 * text->len + 1] = 0;
    return p;
}

/* Returns an allocated copy of the member with this prefix, or NULL. */
static uint8_t *find_member(nd_coll *h, const uint8_t *head, uint32_t head_len, uint32_t *len, double *score)
{
    nd_place p;
    suggestion s;
    const uint64_t rank = zset_rank_of_member(h, &(nd_arg){head, head_len}, false);
    if (!nd_coll_at(h, ND_TREE_MAIN, rank, &p) || p.elem.key.len < SCORE_BYTES + head_len ||
        memcmp(p.elem.key.ptr + SCORE_BYTES, head, head_len) != 0 || !decode_suggestion(&p.elem, &s))
        return NULL;
    *len = p.elem.key.len - SCORE_BYTES;
    *score = s.score;
    uint8_t *member = malloc(*len);
    ND_ASSERT(member);
    memcpy(member, p.elem.key.ptr + SCORE_BYTES, *len);
    return member;
}

/* FT.SUGADD key text score [INCR] [PAYLOAD payload]: replies with the number of suggestions. */
static void cmd_ft_sugadd(nd_cmd *c)
{
    nd_arg payload = {0};
    bool adds = false;
    double score = cmd_arg_double(c, 3, ERR_NOT_FLOAT), old = 0, none = 0;
    uint32_t len = 0, old_len = 0;
    for (uint32_t i = 4; i < c->argc; i++) {
        if (cmd_is_word(cmd_arg(c, i), "incr"))
            adds = true;
        else if (cmd_is_word(cmd_arg(c, i), "payload") && i + 1 < c->argc)
            payload = *cmd_arg(c, ++i);
        else
            cmd_error(c, ERR_SYNTAX);
    }
    if (payload.len > ND_SORTED_KEY_BYTES_MAX - 3 * TEXT_BYTES_MAX)
        cmd_refuse(c, "ERR the payload of a suggestion has at most 1036288 bytes");
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_ZSET, &h);
    uint8_t *member = alloc_member_prefix(c, cmd_arg(c, 2), payload.len, &len);
    if (!member)
        return;
    uint8_t *before = find_member(&h, member, len, &old_len, &old);
    score += adds && before ? old : 0;
    if (isnan(score)) {
        cmd_error(c, "ERR resulting score is not a number (NaN)");
    } else {
        score_encode(member + len, score);
        if (payload.len)
            memcpy(member + len + SCORE_BYTES, payload.ptr, payload.len);
        const nd_arg new = {member, len + SCORE_BYTES + payload.len}, gone = {before, old_len};
        const bool same = before && gone.len == new.len && memcmp(gone.ptr, new.ptr, new.len) == 0;
        if (!same)
            zset_add(&h, &new, 0, &none);
        if (!same && before) /* remove the old one last, so that the key is never deleted */
            zset_remove(&h, &gone);
        cmd_reply_int(c, (int64_t)nd_coll_count(&h));
    }
    free(member);
    free(before);
}

/* FT.SUGDEL key text */
static void cmd_ft_sugdel(nd_cmd *c)
{
    nd_coll h;
    uint32_t head_len = 0, len = 0;
    double score;
    cmd_open_coll(c, 1, ND_TYPE_ZSET, &h);
    uint8_t *head = alloc_member_prefix(c, cmd_arg(c, 2), 0, &head_len);
    uint8_t *member = head ? find_member(&h, head, head_len, &len, &score) : NULL;
    if (member)
        zset_remove(&h, &(nd_arg){member, len});
    cmd_reply_int(c, member != NULL);
    free(head);
    free(member);
}

/* FT.SUGLEN key */
static void cmd_ft_suglen(nd_cmd *c)
{
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_ZSET, &h);
    cmd_reply_int(c, (int64_t)nd_coll_count(&h));
}

/* ---- FT.SUGGET ---- */

typedef struct suggest_query {
    uint8_t text[TEXT_BYTES_MAX];
    uint32_t len, letters;
    bool fuzzy, scores, payloads;
    uint64_t max;
} suggest_query;

typedef struct candidate {
    float score;
    uint64_t rank;
} candidate;

static uint32_t count_characters(const uint8_t *p, uint32_t len)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < len; i++)
        n += (p[i] & 0xC0) != 0x80;
    return n;
}

/* Returns the offset after the UTF-8 character at `at`, or the end. */
static uint32_t next_character(const uint8_t *p, uint32_t len, uint32_t at)
{
    if (at < len)
        at++;
    while (at < len && (p[at] & 0xC0) == 0x80)
        at++;
    return at;
}

/* Whether the text from `from` on begins with `head`. *looked tracks how many of its bytes were examined. */
static bool has_prefix_at(const nd_arg *text, uint32_t from, const uint8_t *head, uint32_t head_len, uint32_t *looked)
{
    uint32_t i = 0;
    while (i < head_len && from + i < text->len && text->ptr[from + i] == head[i])
        i++;
    *looked = from + i + 1 > *looked ? from + i + 1 : *looked;
    return i == head_len;
}

/* Returns the edit distance between the query and a prefix of the text: 0, 1, or 2 for more. A result of 2 holds for
 * all texts with the same first *looked bytes. */
static int prefix_edit_distance(const suggest_query *w, const nd_arg *text, uint32_t *looked)
{
    *looked = 0;
    if (has_prefix_at(text, 0, w->text, w->len, looked))
        return 0;
    if (!w->fuzzy)
        return 2;
    uint32_t i = *looked - 1;
    while (i > 0 && (w->text[i] & 0xC0) == 0x80)
        i--;
    const uint32_t wished = next_character(w->text, w->len, i), there = next_character(text->ptr, text->len, i);
    const bool other = there > i && has_prefix_at(text, there, w->text + wished, w->len - wished, looked);
    const bool lacks = has_prefix_at(text, i, w->text + wished, w->len - wished, looked);
    const bool extra = there > i && has_prefix_at(text, there, w->text + i, w->len - i, looked);
    return other || lacks || extra ? 1 : 2;
}

/* Scores a match. Longer texts and fuzzy matches score lower. */
static float match_score(const suggest_query *w, const suggestion *s, const uint8_t *folded, int changed)
{
    if (!changed && s->head == w->len)
        return EXACT;
    const double more = fabs((double)count_characters(folded, s->head) - w->letters);
    return (float)(s->score * exp(-2.0 * changed) / sqrt(1 + more));
}

static int compare_match_scores(const void *a, const void *b)
{
    const candidate *l = a, *r = b;
    if (l->score != r->score)
        return l->score > r->score ? -1 : 1;
    return (l->rank > r->rank) - (l->rank < r->rank);
}

/* Returns the rank after the last member with this prefix. */
static uint64_t rank_after_prefix(nd_coll *h, const uint8_t *head, uint32_t len)
{
    uint8_t next[TEXT_BYTES_MAX];
    memcpy(next, head, len);
    while (len && ++next[len - 1] == 0)
        len--;
    return len ? zset_rank_of_member(h, &(nd_arg){next, len}, false) : nd_coll_count(h);
}

static void start_walk_at_rank(nd_walker *walker, nd_coll *h, uint64_t rank)
{
    const uint64_t count = nd_coll_count(h);
    nd_walker_begin(walker, h, ND_TREE_MAIN, rank, count > rank ? count - rank : 0, false);
}

/* Returns the best suggestions in order. The caller frees them. */
static candidate *select_best_suggestions(nd_coll *h, const suggest_query *w, uint64_t *found)
{
    const uint64_t count = nd_coll_count(h), room = (w->max < count ? w->max : count) * 2 + 64;
    uint64_t rank = w->fuzzy || !w->len ? 0 : zset_rank_of_member(h, &(nd_arg){w->text, w->len}, false), n = 0;
    uint32_t looked, missed = 0;
    candidate *all = malloc(room * sizeof *all);
    nd_walker walker;
    nd_elem e;
    ND_ASSERT(all);
    for (start_walk_at_rank(&walker, h, rank); nd_walker_next(&walker, &e); rank++) {
        suggestion s;
        if (!decode_suggestion(&e, &s))
            continue;
        const nd_arg folded = {e.key.ptr + SCORE_BYTES, s.head};
        const int changed = prefix_edit_distance(w, &folded, &looked);
        missed = changed == 2 ? missed + 1 : 0;
        if (missed && !w->fuzzy)
            break; /* matches are adjacent */
        if (missed > MISSED_MAX && looked <= folded.len) {
            const uint64_t next = rank_after_prefix(h, folded.ptr, looked);
            nd_walker_end(&walker);
            rank = next > rank ? next - 1 : rank; /* never move back, even if ZADD has changed scores */
            start_walk_at_rank(&walker, h, rank + 1);
            missed = 0;
        }
        if (changed == 2)
            continue;
        all[n++] = (candidate){match_score(w, &s, folded.ptr, changed), rank};
        if (n == room) {
            qsort(all, n, sizeof *all, compare_match_scores);
            n = w->max < n ? w->max : n;
        }
    }
    nd_walker_end(&walker);
    qsort(all, n, sizeof *all, compare_match_scores);
    *found = w->max < n ? w->max : n;
    return all;
}

static void parse_query(nd_cmd *c, suggest_query *w)
{
    const nd_arg *text = cmd_arg(c, 2);
    if (text->len > TEXT_BYTES_MAX) {
        cmd_refuse(c, "ERR suggestions have at most 4096 bytes");
        return;
    }
    memcpy(w->text, text->ptr, text->len);
    fold_case(w->text, text->len);
    w->len = text->len;
    w->letters = count_characters(w->text, w->len);
    w->max = DEFAULT_MAX;
    for (uint32_t i = 3; i < c->argc; i++) {
        const nd_arg *word = cmd_arg(c, i);
        if (cmd_is_word(word, "fuzzy"))
            w->fuzzy = true;
        else if (cmd_is_word(word, "withscores"))
            w->scores = true;
        else if (cmd_is_word(word, "withpayloads"))
            w->payloads = true;
        else if (cmd_is_word(word, "max") && i + 1 < c->argc)
            w->max = (uint64_t)cmd_arg_in_range(c, ++i, 1, 1000000, "ERR MAX is a number from 1 to 1000000");
        else
            cmd_error(c, ERR_SYNTAX);
    }
}

/* FT.SUGGET key text [FUZZY] [WITHSCORES] [WITHPAYLOADS] [MAX n] */
static void cmd_ft_sugget(nd_cmd *c)
{
    suggest_query w = {0};
    nd_coll h;
    uint64_t n = 0;
    parse_query(c, &w);
    cmd_open_coll(c, 1, ND_TYPE_ZSET, &h);
    if (cmd_stopped(c))
        return;
    candidate *chosen = select_best_suggestions(&h, &w, &n);
    const size_t at = c->reply->len;
    cmd_reply_array(c, n * (1 + w.scores + w.payloads));
    for (uint64_t i = 0; i < n && cmd_reply_fits(c, at); i++) {
        nd_place p;
        suggestion s;
        if (!nd_coll_at(&h, ND_TREE_MAIN, chosen[i].rank, &p) || !decode_suggestion(&p.elem, &s))
            break; /* the store failed */
        cmd_reply_bulk(c, &s.text);
        if (w.scores)
            cmd_reply_double(c, (double)chosen[i].score);
        if (w.payloads && s.payload.len)
            cmd_reply_bulk(c, &s.payload);
        else if (w.payloads)
            cmd_reply_nil(c);
    }
    free(chosen);
}

const nd_cmd_reg nd_cmds_suggest[] = {{"ft_sugadd", cmd_ft_sugadd},
                                      {"ft_sugdel", cmd_ft_sugdel},
                                      {"ft_suglen", cmd_ft_suglen},
                                      {"ft_sugget", cmd_ft_sugget},
                                      {NULL, NULL}};
