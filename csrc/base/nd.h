/* nd.h: the definitions that every C file shares: limits, the argument view, production assertions.
 *
 * Errors are 0 or a count on success and -errno (or one of the ND_E codes below) on failure.
 * Nothing here allocates, and no file keeps global mutable state.
 */
#ifndef ND_H
#define ND_H

#include <stdckdint.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define ND_CACHE_LINE 64

/* Programmer errors end the process, in production too: a wrong answer costs more than a restart. */
#define ND_ASSERT(cond) \
    do { \
        if (__builtin_expect(!(cond), 0)) { \
            fprintf(stderr, "level=fatal msg=\"assertion failed\" cond=\"%s\" at=%s:%d\n", #cond, __FILE__, __LINE__); \
            abort(); \
        } \
    } while (0)

/* cffi:begin */
#define ND_SLOTS 16384
#define ND_VSHARDS 1024
#define ND_SLOTS_PER_VSHARD 16
#define ND_GROUPS_MAX 1024
#define ND_VSHARD_NONE 65535
#define ND_KEY_BYTES_MAX 65535
#define ND_VALUE_BYTES_MAX 16777216
#define ND_ENTRY_BYTES_MAX 17825792
#define ND_BATCH_BYTES_MAX 1048576
#define ND_WORKERS_MAX 64
#define ND_BATCH_COMMANDS_MAX 4096

/* A borrowed view of bytes. Each function that takes one says how long it must stay valid. */
typedef struct nd_arg {
    const uint8_t *ptr;
    uint32_t len;
} nd_arg;
/* cffi:end */

/* Whether two byte strings are equal. */
static inline bool nd_bytes_equal(const nd_arg *a, const nd_arg *b)
{
    return a->len == b->len && (a->len == 0 || memcmp(a->ptr, b->ptr, a->len) == 0);
}

#define ND_RESP_ARGS_MAX (ND_ENTRY_BYTES_MAX / 6) /* as many as a command can hold: "$0\r\n\r\n" each */

/* Returns a capacity for `need` bytes. Small buffers double, and large ones grow with little slack. */
static inline size_t nd_grown_capacity(size_t cap, size_t need)
{
    const size_t large = 1 << 20;
    for (cap = cap < 512 ? 512 : cap; cap < need && cap < large;)
        cap *= 2;
    return cap >= need ? cap : cap + cap / 4 > need ? cap + cap / 4 : need;
}

#endif
