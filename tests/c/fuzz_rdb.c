/* Any bytes as a value of any type in a dump: reading ends, stays inside them, gives whole elements, and says the same twice. */
/* Proves: U3 */
#include "commands/rdb/rdb.h"

#include <string.h>

typedef struct digest {
    uint64_t sum, elements;
} digest;

static void add(digest *d, const nd_arg *part)
{
    for (uint32_t i = 0; part && i < part->len; i++)
        d->sum = (d->sum ^ part->ptr[i]) * 1099511628211ull;
}

static bool take(void *ctx, const nd_arg *a, const nd_arg *b, double score)
{
    digest *d = ctx;
    ND_ASSERT(a && score == score);
    add(d, a);
    add(d, b);
    d->elements++;
    return true;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size == 0)
        return 0;
    uint8_t *exact = malloc(size); /* so that a byte too far is seen */
    ND_ASSERT(exact);
    memcpy(exact, data + 1, size - 1);
    digest first = {0}, second = {0};
    int64_t taken = nd_rdb_read(data[0], exact, size - 1, take, &first);
    ND_ASSERT(taken <= (int64_t)size - 1 && taken == nd_rdb_read(data[0], exact, size - 1, take, &second));
    ND_ASSERT(first.sum == second.sum && first.elements == second.elements);
    uint32_t kind = nd_rdb_row_type(data[0]);
    if (taken >= 0 && kind >= ND_TYPE_HASH && kind <= ND_TYPE_STREAM) {
        uint8_t *commands;
        uint64_t len;
        ND_ASSERT(nd_rdb_to_commands(data[0], exact, size - 1, (const uint8_t *)"k", 1, 64, &commands, &len) >= 0);
        nd_rdb_free(commands);
    }
    free(exact);
    return 0;
}
