/* Expired rows are found at once among many that do not expire, in order, once a second, and not after a flush. */
#include "store_test.h"

#define OTHERS 50000
#define EXPIRING 1000

static uint32_t met;

static void count(void *ctx, uint32_t vshard, const nd_arg *key, int64_t expire_ms)
{
    const int64_t *now_ms = ctx;
    ND_ASSERT(vshard < 2 && key->len == 8 && expire_ms <= *now_ms);
    met++;
}

static uint32_t due(nd_store *s, int64_t now_ms)
{
    met = 0;
    uint32_t found = nd_store_find_expired(s, now_ms, OTHERS, count, &now_ms);
    ND_ASSERT(found == met);
    return found;
}

int main(void)
{
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    nd_store *s = open_store(&cfg, 2);
    for (uint64_t i = 0; i < OTHERS + EXPIRING; i++) {
        nd_arg key = {(const uint8_t *)&i, sizeof i};
        int64_t at = i % (OTHERS / EXPIRING + 1) == 0 ? 1000 + (int64_t)i : 0;
        ND_ASSERT(nd_store_put(s, i % 2, &key, ND_TYPE_STRING, (const uint8_t *)"v", 1, at) == 0);
    }
    ND_ASSERT(due(s, 999) == 0);
    ND_ASSERT(due(s, 1000 + OTHERS / 2) == 1 + OTHERS / 2 / (OTHERS / EXPIRING + 1));
    ND_ASSERT(due(s, 1000 + OTHERS / 2) == 0);
    ND_ASSERT(due(s, 3000 + OTHERS + EXPIRING) == EXPIRING);
    ND_ASSERT(nd_store_clear_vshard(s, 0) == 0);
    ND_ASSERT(due(s, 9000 + OTHERS + EXPIRING) == EXPIRING / 2);
    housekeep_all(s);
    ND_ASSERT(due(s, 19000 + OTHERS + EXPIRING) == EXPIRING / 2);
    nd_store_close(s);
    scratch_remove(&dir);
    return 0;
}
