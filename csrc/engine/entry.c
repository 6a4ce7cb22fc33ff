/* entry.c: see entry.h. */
#include "engine/entry.h"

#define ARGV_KEEP 65536 /* a larger argument array is freed after its command */

size_t args_bytes(const nd_arg *argv, uint32_t argc)
{
    size_t n = 4 * (size_t)argc;
    for (uint32_t i = 0; i < argc; i++)
        n += argv[i].len;
    return n;
}

nd_arg *args_decode(const uint8_t *p, uint32_t argc)
{
    nd_arg *argv = malloc((argc + 1) * sizeof *argv);
    ND_ASSERT(argv);
    for (uint32_t i = 0; i < argc; i++) {
        argv[i] = (nd_arg){p + 4, get32(p)};
        p += 4 + argv[i].len;
    }
    return argv;
}

size_t logged_command_size(const nd_arg *argv, uint32_t argc) { return COMMAND_HEADER + args_bytes(argv, argc); }

uint32_t decode_args(nd_engine *e, const uint8_t *p, size_t n, size_t *at)
{
    if (n - *at < 4)
        return 0;
    uint32_t argc = get32(p + *at);
    if (argc == 0 || argc > ND_RESP_ARGS_MAX)
        return 0;
    if (argc > e->argv_cap || (e->argv_cap > ARGV_KEEP && argc < ARGV_KEEP)) {
        e->argv = realloc(e->argv, argc * sizeof *e->argv);
        ND_ASSERT(e->argv);
        e->argv_cap = argc;
    }
    size_t i = *at + 4;
    for (uint32_t a = 0; a < argc; a++) {
        if (n - i < 4)
            return 0;
        uint32_t len = get32(p + i);
        i += 4;
        if (len > n - i)
            return 0;
        e->argv[a] = (nd_arg){p + i, len};
        i += len;
    }
    *at = i;
    return argc;
}
