/* zset.c: see zset.h.
 *
 * A member has its score before it in the tree of scores. Once a sorted set has pages, a second tree leads from members to scores.
 */
#include "commands/zset.h"

#include <math.h>

#define KEY_BYTES_SMALL 256

/* Joins score and member into one key. It uses `small` if it fits, and must otherwise be freed. */
static nd_arg make_score_key(double score, const nd_arg *member, uint8_t small[KEY_BYTES_SMALL])
{
    uint32_t len = SCORE_BYTES + member->len;
    uint8_t *p = len <= KEY_BYTES_SMALL ? small : malloc(len);
    ND_ASSERT(p);
    score_encode(p, score);
    if (member->len)
        memcpy(p + SCORE_BYTES, member->ptr, member->len);
    return (nd_arg){p, len};
}

static void free_score_key(const nd_arg *key, const uint8_t *small)
{
    if (key->ptr != small)
        free((void *)key->ptr);
}

bool zset_score(nd_coll *h, const nd_arg *member, double *score)
{
    nd_place p;
    if (!(h->paged ? nd_coll_find(h, ND_TREE_MEMBERS, member, &p)
                   : nd_coll_find_by_key_suffix(h, SCORE_BYTES, member, &p)))
        return false;
    *score = score_decode(h->paged ? p.elem.val.ptr : p.elem.key.ptr);
    return true;
}

static void index_member_score(nd_coll *h, const nd_arg *member, double score)
{
    uint8_t bytes[SCORE_BYTES];
    nd_place p;
    score_encode(bytes, score);
    nd_coll_find(h, ND_TREE_MEMBERS, member, &p);
    nd_coll_put(h, &p, member, &(nd_arg){bytes, SCORE_BYTES});
}

static void insert_member(nd_coll *h, const nd_arg *member, double score)
{
    uint8_t small[KEY_BYTES_SMALL];
    nd_place p;
    nd_arg key = make_score_key(score, member, small);
    bool paged = h->exists && h->paged; /* otherwise both trees are built together when it gets pages */
    nd_coll_find(h, ND_TREE_MAIN, &key, &p);
    nd_coll_put(h, &p, &key, &(nd_arg){0});
    if (paged)
        index_member_score(h, member, score);
    free_score_key(&key, small);
}

/* Changes a member's score. A sole member is replaced in place, because removing it would delete the key. */
static void update_score(nd_coll *h, const nd_arg *member, double from, double to)
{
    uint8_t small[2][KEY_BYTES_SMALL];
    nd_place p;
    nd_arg old = make_score_key(from, member, small[0]), new = make_score_key(to, member, small[1]);
    if (nd_coll_find(h, ND_TREE_MAIN, &old, &p)) {
        if (nd_coll_count(h) == 1) {
            nd_coll_find(h, ND_TREE_MAIN, &old, &p);
        } else {
            nd_coll_remove(h, &p, 1);
            nd_coll_find(h, ND_TREE_MAIN, &new, &p);
        }
        bool paged = h->paged;
        nd_coll_put(h, &p, &new, &(nd_arg){0});
        if (paged)
            index_member_score(h, member, to);
    }
    free_score_key(&old, small[0]);
    free_score_key(&new, small[1]);
}

zadd_result zset_add(nd_coll *h, const nd_arg *member, uint32_t how, double *score)
{
    double old, new = *score;
    if (!zset_score(h, member, &old)) {
        if (how & ZADD_XX)
            return ZADD_NOTHING;
        insert_member(h, member, new);
        return ZADD_ADDED;
    }
    if (how & ZADD_NX)
        return ZADD_NOTHING;
    new = how & ZADD_INCR ? old + new : new;
    if (isnan(new))
        return ZADD_NAN;
    if (((how & ZADD_GT) && new <= old) || ((how & ZADD_LT) && new >= old))
        return ZADD_NOTHING;
    *score = new;
    if (new == old)
        return ZADD_SAME;
    update_score(h, member, old, new);
    return ZADD_UPDATED;
}

bool zset_remove(nd_coll *h, const nd_arg *member)
{
    uint8_t small[KEY_BYTES_SMALL];
    double score;
    nd_place p;
    if (!zset_score(h, member, &score))
        return false;
    nd_arg key = make_score_key(score, member, small);
    if (h->paged && nd_coll_find(h, ND_TREE_MEMBERS, member, &p))
        nd_coll_remove(h, &p, 1);
    if (nd_coll_find(h, ND_TREE_MAIN, &key, &p))
        nd_coll_remove(h, &p, 1);
    free_score_key(&key, small);
    return true;
}

void zset_remove_span(nd_coll *h, zspan s)
{
    nd_walker w;
    nd_elem e;
    nd_place p;
    nd_walker_begin(&w, h, ND_TREE_MAIN, s.from, h->paged ? s.to - s.from : 0, false);
    while (nd_walker_next(&w, &e)) {
        nd_arg member = {e.key.ptr + SCORE_BYTES, e.key.len - SCORE_BYTES};
        if (nd_coll_find(h, ND_TREE_MEMBERS, &member, &p))
            nd_coll_remove(h, &p, 1);
    }
    nd_walker_end(&w);
    cmd_remove_range(h, s.from, s.to - s.from);
}

uint64_t zset_rank_of_score(nd_coll *h, double score, bool after)
{
    uint8_t bytes[SCORE_BYTES];
    nd_place p;
    score_encode(bytes, score);
    /* Increment the encoded score, so that it sorts after all members with this score. */
    for (int i = SCORE_BYTES - 1; after && i >= 0 && ++bytes[i] == 0;)
        i--;
    nd_coll_find(h, ND_TREE_MAIN, &(nd_arg){bytes, SCORE_BYTES}, &p);
    return p.rank;
}

bool zset_rank(nd_coll *h, const nd_arg *member, uint64_t *rank)
{
    uint8_t small[KEY_BYTES_SMALL];
    double score;
    nd_place p;
    if (!zset_score(h, member, &score))
        return false;
    nd_arg key = make_score_key(score, member, small);
    bool found = nd_coll_find(h, ND_TREE_MAIN, &key, &p);
    *rank = p.rank;
    free_score_key(&key, small);
    return found;
}

uint64_t zset_rank_of_member(nd_coll *h, const nd_arg *member, bool after)
{
    uint8_t small[KEY_BYTES_SMALL];
    nd_place p;
    if (!nd_coll_at(h, ND_TREE_MAIN, 0, &p))
        return 0;
    nd_arg key = make_score_key(score_decode(p.elem.key.ptr), member, small);
    bool found = nd_coll_find(h, ND_TREE_MAIN, &key, &p);
    free_score_key(&key, small);
    return p.rank + (found && after);
}
