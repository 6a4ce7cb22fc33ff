/* Random changes of collections and of plain arrays, with checkpoints, evictions and reopenings in between: after each the two
 * agree. Two stores that are given the same changes, one of them short of memory, hold the same bytes. Checkpoints run
 * beside the changes, so many of these meet frozen pages.
 */
#include "store/coll.h"
#include "store/page_order.h"
#include "store_test.h"

#define VSHARDS 2
#ifndef STEPS
#define STEPS 24000
#endif
#define MEMBERS 4000

typedef struct world {
    scratch dir;
    nd_store_cfg cfg;
    nd_store *s;
    int fatal;
    bool frozen; /* a checkpoint has begun, and its end was not taken yet */
} world;

static uint64_t stamp = 1000;

static nd_coll open_coll(world *w, const char *name, uint8_t type)
{
    nd_coll h;
    nd_arg key = {(const uint8_t *)name, (uint32_t)strlen(name)};
    stamp++;
    static nd_guard guard = {.counts = true};
    ND_ASSERT(guard.found == 0);
    const nd_origin origin = {.guard = &guard, .stamp = stamp, .seed = stamp * 0x9e3779b97f4a7c15u};
    int rc = nd_coll_open(&h, w->s, 1, &key, type, 0, origin, &w->fatal);
    ND_ASSERT(rc == 0 || rc == 1);
    return h;
}

/* Member k: most are short, some share long beginnings, a few are larger than a page. */
static nd_arg member(uint32_t k, uint8_t buf[4096])
{
    uint32_t len = k % 211 == 0 ? 1500 + k % 1000 : k % 13 == 0 ? 260 + k % 40 : 4 + k % 20;
    memset(buf, 'm', len);
    for (uint32_t i = 0, x = k; i < 4; i++, x /= 10)
        buf[len - 1 - i] = (uint8_t)('0' + x % 10);
    return (nd_arg){buf, len};
}

/* ---- a hash beside an array ---- */

typedef struct model {
    uint32_t val_len[MEMBERS]; /* 0 = absent */
    uint8_t fill[MEMBERS];
    uint64_t count;
} model;

static void hash_step(world w[2], model *m, uint64_t *seed, uint32_t range, const char *name, uint8_t type)
{
    uint8_t buf[4096], val[4096];
    uint32_t k = (uint32_t)(rnd(seed) % range), what = (uint32_t)(rnd(seed) % 8);
    uint32_t len = 1 + (uint32_t)(rnd(seed) % (rnd(seed) % 40 == 0 ? 3000 : 30));
    bool shrinking = rnd(seed) / 7 % 50000 < 25000;
    const bool put = what < 5 - (unsigned)shrinking, patch = what == 7 && m->val_len[k] > 0;
    nd_arg key = member(k, buf), value = {val, len};
    memset(val, (int)(k + what), len);
    uint64_t at = stamp;
    for (int i = 0; i < 2; i++) {
        stamp = at;
        nd_coll h = open_coll(&w[i], name, type);
        nd_place p;
        bool found = nd_coll_find(&h, 0, &key, &p);
        ND_ASSERT(found == (m->val_len[k] > 0));
        if (found)
            ND_ASSERT(p.elem.val.len == m->val_len[k] && p.elem.val.ptr[0] == m->fill[k]);
        if (put)
            nd_coll_put(&h, &p, &key, &value);
        else if (patch)
            nd_coll_overwrite_value_prefix(&h, &p, val, 1);
        else if (found)
            ND_ASSERT(nd_coll_remove(&h, &p, 1) == 1);
    }
    if (put || patch) {
        m->count += m->val_len[k] == 0;
        m->val_len[k] = put ? len : m->val_len[k];
        m->fill[k] = val[0];
    } else {
        m->count -= m->val_len[k] > 0;
        m->val_len[k] = 0;
    }
}

static void hash_scanned(void *ctx, const nd_elem *e)
{
    uint8_t *met = ctx;
    uint32_t k = 0;
    for (uint32_t i = 4; i > 0; i--)
        k = k * 10 + e->key.ptr[e->key.len - i] - '0';
    ND_ASSERT(k < MEMBERS);
    met[k] = 1;
}

static void hash_check(world *w, const model *m)
{
    uint8_t met[MEMBERS] = {0};
    uint64_t cursor = 0, n = 0;
    nd_coll h = open_coll(w, "hash", ND_TYPE_HASH);
    nd_walker walk;
    nd_elem e;
    ND_ASSERT(nd_coll_count(&h) == m->count);
    do
        nd_coll_scan(&h, 0, &cursor, 10, hash_scanned, met);
    while (cursor != 0);
    for (uint32_t k = 0; k < MEMBERS; k++)
        ND_ASSERT(met[k] == (m->val_len[k] > 0));
    nd_walker_begin(&walk, &h, 0, 0, UINT64_MAX, false);
    for (; nd_walker_next(&walk, &e); n++)
        hash_scanned(met, &e);
    nd_walker_end(&walk);
    ND_ASSERT(n == m->count);
}

/* Keys with values, in the order of their bytes: each has as many before it as its rank says. */
static void sorted_check(world *w, const model *m)
{
    uint8_t buf[4096], before[4096];
    uint64_t n = 0;
    uint32_t before_len = 0;
    nd_coll h = open_coll(w, "sorted", ND_TYPE_STREAM);
    nd_walker walk;
    nd_elem e;
    nd_place p;
    ND_ASSERT(nd_coll_count(&h) == m->count);
    nd_walker_begin(&walk, &h, 0, 0, UINT64_MAX, false);
    for (; nd_walker_next(&walk, &e); n++) {
        uint32_t least = before_len < e.key.len ? before_len : e.key.len;
        int order = memcmp(before, e.key.ptr, least);
        ND_ASSERT(n == 0 || order < 0 || (order == 0 && before_len < e.key.len));
        memcpy(before, e.key.ptr, before_len = e.key.len);
        if (n % 7 == 0)
            ND_ASSERT(nd_coll_find(&h, 0, &(nd_arg){before, before_len}, &p) && p.rank == n);
    }
    nd_walker_end(&walk);
    ND_ASSERT(n == m->count);
    if (n == 0)
        return;
    memset(buf, 0xff, 40); /* above all others */
    nd_coll_seek_end(&h, 0, &p);
    nd_coll_put(&h, &p, &(nd_arg){buf, 40}, &(nd_arg){buf, 3});
    ND_ASSERT(nd_coll_find(&h, 0, &(nd_arg){buf, 40}, &p) && p.rank == n && nd_coll_remove(&h, &p, 1) == 1);
}

/* ---- a list beside an array ---- */

typedef struct sequence {
    uint32_t v[MEMBERS * 4];
    uint64_t n;
} sequence;

static void list_step(world w[2], sequence *m, uint64_t *seed, uint32_t range)
{
    uint8_t buf[4096];
    uint64_t at = stamp, rank = m->n ? rnd(seed) % (m->n + 1) : 0;
    uint32_t k = (uint32_t)(rnd(seed) % range);
    bool add = m->n < 50 || (m->n < MEMBERS * 4 - 1 && rnd(seed) % 100 < (rnd(seed) % 2 ? 70 : 20));
    if (rnd(seed) % 2)
        rank = rnd(seed) % 2 ? 0 : m->n;
    nd_arg key = member(k, buf), none = {0};
    uint32_t run = (uint32_t)(1 + rnd(seed) % 3), removed = 0;
    for (int i = 0; i < 2; i++) {
        stamp = at;
        nd_coll h = open_coll(&w[i], "list", ND_TYPE_LIST);
        nd_place p;
        bool found = nd_coll_at(&h, 0, rank, &p);
        if (add) {
            p.found = false; /* beside what is there, not in its place */
            nd_coll_put(&h, &p, &key, &none);
        } else if (found) {
            removed = nd_coll_remove(&h, &p, run);
        }
    }
    if (add) {
        rank = m->n == 0 ? 0 : rank;
        memmove(m->v + rank + 1, m->v + rank, (m->n - rank) * sizeof *m->v);
        m->v[rank] = k;
        m->n++;
    } else {
        memmove(m->v + rank, m->v + rank + removed, (m->n - rank - removed) * sizeof *m->v);
        m->n -= removed;
    }
}

static void list_check(world *w, const sequence *m, uint64_t *seed)
{
    uint8_t buf[4096];
    uint64_t from = m->n ? rnd(seed) % m->n : 0, n = 0;
    bool back = rnd(seed) % 2;
    nd_coll h = open_coll(w, "list", ND_TYPE_LIST);
    nd_walker walk;
    nd_elem e;
    ND_ASSERT(nd_coll_count(&h) == m->n);
    nd_walker_begin(&walk, &h, 0, from, m->n ? back ? from + 1 : m->n - from : 0, back);
    for (; nd_walker_next(&walk, &e); n++) {
        nd_arg want = member(m->v[back ? from - n : from + n], buf);
        ND_ASSERT(e.key.len == want.len && memcmp(e.key.ptr, want.ptr, want.len) == 0);
    }
    nd_walker_end(&walk);
    ND_ASSERT(n == (m->n == 0 ? 0 : back ? from + 1 : m->n - from));
}

/* ---- the world around them ---- */

static void thaw(world *w)
{
    ND_ASSERT(!w->frozen || checkpoint_await(w->s) == 1);
    w->frozen = false;
}

/* Freezes the pages that changed since the last call. The following steps change them again. */
static void freeze(world *w, uint64_t index)
{
    thaw(w);
    ND_ASSERT(checkpoint_begin(w->s, VSHARDS, index) == 0);
    w->frozen = true;
}

static void world_step(world *w, uint64_t index, bool reopen)
{
    thaw(w);
    checkpoint(w->s, VSHARDS, index);
    if (!reopen)
        return;
    uint64_t hash = nd_store_hash(w->s, 1);
    nd_store_close(w->s);
    w->s = open_store(&w->cfg, VSHARDS);
    ND_ASSERT(nd_store_hash(w->s, 1) == hash);
}

static void orphans_free(world w[2])
{
    for (int i = 0; i < 2; i++)
        while (nd_store_orphans_next(w[i].s, 0) == 1)
            ND_ASSERT(nd_coll_free_orphan(w[i].s, 1, 20) == 0);
}

static void play(uint64_t seed, uint32_t range)
{
    static model m, sorted;
    static sequence l;
    static world w[2];
    memset(&m, 0, sizeof m);
    memset(&sorted, 0, sizeof sorted);
    memset(&l, 0, sizeof l);
    for (int i = 0; i < 2; i++) {
        w[i].dir = scratch_new();
        w[i].cfg = cfg_of(&w[i].dir);
        w[i].cfg.txn_bytes_max = 30000;
        if (i == 1)
            w[i].cfg.memory_bytes_max = 40000;
        w[i].s = open_store(&w[i].cfg, VSHARDS);
        nd_store_set_adjacent_pages(w[i].s, i == (int)(seed % 2)); /* the plays differ in which store has them */
    }
    for (uint32_t i = 1; i <= STEPS; i++) {
        hash_step(w, &m, &seed, range, "hash", ND_TYPE_HASH);
        hash_step(w, &sorted, &seed, range, "sorted", ND_TYPE_STREAM);
        list_step(w, &l, &seed, range);
        if (i % 100 == 50)
            freeze(&w[i / 100 % 2], i);
        if (i % 1000 == 0) {
            world_step(&w[i / 1000 % 2], i, i % 3000 == 0);
            hash_check(&w[i / 1000 % 2], &m);
            list_check(&w[i / 1000 % 2], &l, &seed);
            for (int k = 0; k < 2; k++) /* it changes pages */
                sorted_check(&w[k], &sorted);
            ND_ASSERT(nd_store_hash(w[0].s, 1) == nd_store_hash(w[1].s, 1));
        }
        if (i % 8000 == 0) { /* it goes at once, its pages step by step */
            nd_arg key = {(const uint8_t *)"hash", 4};
            for (int k = 0; k < 2; k++)
                ND_ASSERT(nd_store_del(w[k].s, 1, &key) == (m.count > 0));
            memset(&m, 0, sizeof m);
            orphans_free(w);
        }
    }
    for (int i = 0; i < 2; i++) {
        static const char *const names[] = {"list", "hash", "sorted"};
        for (int k = 0; k < 3; k++)
            ND_ASSERT(nd_store_del(w[i].s, 1, &(nd_arg){(const uint8_t *)names[k], (uint32_t)strlen(names[k])}) >= 0);
    }
    orphans_free(w);
    for (int i = 0; i < 2; i++) {
        ND_ASSERT(nd_store_hash(w[i].s, 1) == 0 && w[i].fatal == 0); /* nothing is left, no page either */
        thaw(&w[i]);
        nd_store_close(w[i].s);
        scratch_remove(&w[i].dir);
    }
}

int main(void)
{
    play(1, 30);
    play(2, 400);
    play(3, MEMBERS);
    return 0;
}
