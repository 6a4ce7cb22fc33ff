/* test_store_try.c: whatever was changed since a mark is put back: rows, their number, what checkpoints write, and collections with
 * pages of their own. */
#include "store/coll.h"
#include "store_test.h"

#define KEYS 60
#define ROUNDS 1000

static uint64_t seed = 7, stamp = 1000;
static int fatal;

static nd_arg key_of(char name[16], uint32_t k)
{
    return (nd_arg){(uint8_t *)name, (uint32_t)sprintf(name, "key%u", k)};
}

static void change_collection(nd_store *s, const nd_arg *key, uint32_t k)
{
    nd_coll h;
    char text[16];
    ND_ASSERT(nd_coll_open(&h, s, k % 2, key, ND_TYPE_HASH, 0, (nd_origin){.stamp = ++stamp, .seed = rnd(&seed)},
                           &fatal) >= 0);
    for (uint32_t i = 0, n = (uint32_t)(rnd(&seed) % 200); i < n; i++) {
        nd_arg member = key_of(text, (uint32_t)(rnd(&seed) % 900));
        nd_place p;
        bool found = nd_coll_find(&h, 0, &member, &p);
        if (rnd(&seed) % 3)
            nd_coll_put(&h, &p, &member, &member);
        else if (found)
            nd_coll_remove(&h, &p, 1);
    }
}

/* Overwrites a range, which may lie beyond the end. Large strings are then saved only in part. */
static void edit_string(nd_store *s, uint32_t vshard, const nd_arg *key)
{
    nd_row row = {0};
    uint8_t *p;
    ND_ASSERT(nd_store_get(s, vshard, key, INT64_MIN, false, &row) >= 0);
    const uint32_t lo = (uint32_t)(rnd(&seed) % 60000), hi = lo + (uint32_t)(rnd(&seed) % 100);
    const size_t saved = nd_store_undo_bytes(s);
    ND_ASSERT(nd_store_edit_begin(s, vshard, key, ND_TYPE_STRING, lo, hi, hi > row.len ? hi : row.len, &p) == 0);
    memset(p + lo, (int)lo, hi - lo);
    nd_store_edit_end(s);
    ND_ASSERT(row.len < 20000 || nd_store_undo_bytes(s) - saved < 200);
}

/* Keys below half are strings, the others hashes. */
static void change(nd_store *s)
{
    char name[16];
    uint8_t value[3000];
    uint32_t k = (uint32_t)(rnd(&seed) % KEYS), vshard = k % 2, len = (uint32_t)(rnd(&seed) % sizeof value);
    nd_arg key = key_of(name, k);
    memset(value, (int)k, len);
    switch (rnd(&seed) % 8) {
    case 0:
        ND_ASSERT(nd_store_del(s, vshard, &key) >= 0);
        break;
    case 1:
        ND_ASSERT(nd_store_set_expire(s, vshard, &key, (int64_t)(rnd(&seed) % 1000000)) >= 0);
        break;
    default:
        if (k >= KEYS / 2)
            change_collection(s, &key, k);
        else if (rnd(&seed) % 3)
            edit_string(s, vshard, &key);
        else
            ND_ASSERT(nd_store_put(s, vshard, &key, ND_TYPE_STRING, value, len, 0) >= 0);
    }
}

typedef struct seen {
    uint64_t hashes, rows, orphans, bytes;
} seen;

static seen look(nd_store *s)
{
    return (seen){nd_store_hash(s, 0) + 3 * nd_store_hash(s, 1), nd_store_count(s, 0) << 32 | nd_store_count(s, 1),
                  nd_store_orphans_next(s, 0), nd_store_data_bytes(s)};
}

static bool is_same(seen a, seen b) { return memcmp(&a, &b, sizeof a) == 0; }

int main(void)
{
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    cfg.dirty_bytes_max = 1 << 30;
    nd_store *s = open_store(&cfg, 2);
    for (uint32_t round = 0; round < ROUNDS; round++) {
        for (uint32_t i = (uint32_t)(rnd(&seed) % 4); i > 0; i--)
            change(s);
        const seen before = look(s);
        const size_t first = nd_store_savepoint(s);
        for (uint32_t i = (uint32_t)(rnd(&seed) % 20); i > 0; i--)
            change(s);
        const seen between = look(s);
        const size_t mark = nd_store_savepoint(s);
        ND_ASSERT(first == 0);
        for (uint32_t i = (uint32_t)(rnd(&seed) % 20); i > 0; i--)
            change(s);
        if (round % 2) {
            ND_ASSERT(nd_store_rollback(s, mark) == 0);
            ND_ASSERT(is_same(look(s), between));
        }
        ND_ASSERT(nd_store_rollback(s, 0) == 0 && nd_store_undo_bytes(s) == 0);
        ND_ASSERT(is_same(look(s), before));
        if (round % 50 == 0) /* what it writes is changed and put back meanwhile */
            ND_ASSERT(checkpoint_begin(s, 2, round + 1) == 0);
        if (round % 50 == 10) {
            ND_ASSERT(checkpoint_await(s) == 1);
            housekeep_all(s);
        }
    }
    checkpoint(s, 2, ROUNDS + 1);
    seen last = look(s);
    nd_store_close(s);
    s = open_store(&cfg, 2);
    ND_ASSERT(is_same(look(s), last));
    ND_ASSERT(fatal == 0);
    nd_store_close(s);
    scratch_remove(&dir);
    return 0;
}
