/* row_growth.c: estimates how much a command may grow a row beyond the size of its arguments.
 *
 * The estimate counts towards the limit on the bytes of pending writes. Otherwise a few small commands in flight could
 * create rows that exceed the memory, and would do so again at each replay.
 */
#include "groups/log/batch.h"
#include "json/path.h"

#include <string.h>

#define SMALL_BYTES 65536 /* smaller growth is ignored, so that most writes at an offset need no row lookup */

/* Parses a decimal offset with an optional leading "#". Returns 0 for anything else, which the command will reject. */
static uint64_t parse_offset(const nd_arg *arg)
{
    uint64_t value = 0;
    for (uint32_t i = arg->len > 0 && arg->ptr[0] == '#'; i < arg->len; i++) {
        if (arg->ptr[i] < '0' || arg->ptr[i] > '9' || value > ND_VALUE_BYTES_MAX * 8ull)
            return 0;
        value = value * 10 + (arg->ptr[i] - '0');
    }
    return value;
}

/* Returns the highest byte offset at which the command may write into its first key's value. */
static uint64_t highest_written_offset(const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    if (row->traits & ND_TRAIT_WRITES_RANGE)
        return parse_offset(&argv[2]) + argv[3].len;
    uint64_t bits = 0;
    for (uint32_t i = 2; i < argc; i++) {
        uint64_t at = parse_offset(&argv[i]) * (argv[i].len && argv[i].ptr[0] == '#' ? 64 : 1);
        bits = at > bits ? at : bits;
    }
    return bits / 8;
}

static uint64_t stored_length(nd_engine *e, uint32_t vshard, const nd_arg *key)
{
    nd_row value = {0};
    return nd_store_get(e->store, vshard, key, (int64_t)(e->stamp >> 16), false, &value) == 1 ? value.len : 0;
}

/* Estimates the growth of a JSON document of `now` bytes if the path may match many values, and otherwise returns 0.
 * The document has at most now / 2 values, and each match may grow by the size of the arguments. */
static uint64_t estimate_json_wildcard_growth(uint64_t now, const nd_arg *argv, uint32_t argc)
{
    uint64_t more = 0;
    bool many = false;
    for (uint32_t i = 2; i < argc; i++) {
        const nd_arg *a = &argv[i];
        for (uint32_t k = 0; k < a->len && k < JSON_PATH_BYTES_MAX && !many; k++)
            many = memchr("*?,:", a->ptr[k], 4) || (k && a->ptr[k] == '.' && a->ptr[k - 1] == '.');
        more += a->len;
    }
    return many ? now / 2 * more : 0;
}

uint64_t estimate_row_growth(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc)
{
    uint32_t begin = 0;
    const nd_cmdrow *inner = nd_cmdtab_unwrap_once(e->tab, row, argv, argc, &begin);
    if (!inner || !(inner->flags & ND_CMD_GROWS) || !nd_cmdrow_arity_fits(inner, argc - begin))
        return 0;
    argv += begin;
    argc -= begin;
    uint64_t most = 0;
    if (inner->traits & ND_TRAIT_DOCUMENT) {
        most = estimate_json_wildcard_growth(stored_length(e, vshard, &argv[1]), argv, argc);
        /* Next branch: a command that combines keys (BITOP) creates a value as long as the longest of theirs. */
    } else if (inner->key_first != inner->key_last) {
        uint32_t k = nd_cmdrow_nth_key_index(inner, argv, argc, 0);
        for (uint32_t n = 0; k; k = nd_cmdrow_nth_key_index(inner, argv, argc, ++n)) {
            uint64_t size = stored_length(e, vshard, &argv[k]);
            most = size > most ? size : most;
        }
    } else if ((most = highest_written_offset(inner, argv, argc)) > SMALL_BYTES) {
        uint64_t now = stored_length(e, vshard, &argv[inner->key_first]);
        most = most > now ? most - now : 0;
    }
    return most < SMALL_BYTES ? 0 : most < ND_VALUE_BYTES_MAX ? most : ND_VALUE_BYTES_MAX;
}
