/* forms.c: detects newer options of old commands, which need a higher apply level. cmd.h calls it.
 *
 * A value that merely looks like such an option also counts, which matters only during an upgrade. XADD is parsed
 * exactly, because its fields may have any name.
 */
#include "commands/cmd_util.h"
#include "commands/rdb/bloom.h"
#include "commands/rdb/rdb.h"
#include "commands/rdb/vset.h"
#include "commands/stream/stream.h"

static bool is_one_of(const nd_arg *arg, const char *const *words)
{
    while (*words && !cmd_is_word(arg, *words))
        words++;
    return *words != NULL;
}

static uint8_t min_apply_level_for_options(const nd_arg *argv, uint32_t argc, uint32_t first, const char *const *words)
{
    for (uint32_t i = first; i < argc; i++)
        if (is_one_of(&argv[i], words))
            return ND_LEVEL_REDIS_8_OPTIONS;
    return 0;
}

static uint8_t min_apply_level_for_restore_payload(const nd_arg *argv, uint32_t argc)
{
    (void)argc;
    if (argv[3].len == 0)
        return 0;
    const uint8_t of_version = nd_rdb_apply_level_of_payload(&argv[3]);
    if (of_version)
        return of_version;
    if (argv[3].ptr[0] == RDB_MODULE && rdb_is_bloom(argv[3].ptr + 1, argv[3].len - 1))
        return ND_LEVEL_BLOOM;
    const bool vectors = argv[3].ptr[0] == RDB_MODULE && rdb_is_vset(argv[3].ptr + 1, argv[3].len - 1);
    return vectors ? ND_LEVEL_VECTOR_SETS : nd_rdb_required_apply_level(argv[3].ptr[0]);
}

static uint8_t min_apply_level_for_set_options(const nd_arg *argv, uint32_t argc)
{
    for (uint32_t i = 3; i < argc; i++)
        if (argv[i].len >= 4 && (argv[i].ptr[0] | 32) == 'i' && (argv[i].ptr[1] | 32) == 'f')
            return ND_LEVEL_REDIS_8_OPTIONS;
    return 0;
}

static uint8_t min_apply_level_for_bitop_operator(const nd_arg *argv, uint32_t argc)
{
    static const char *const words[] = {"diff", "diff1", "andor", "one", NULL};
    (void)argc;
    return is_one_of(&argv[1], words) ? ND_LEVEL_REDIS_8_OPTIONS : 0;
}

static uint8_t min_apply_level_for_zstore_options(const nd_arg *argv, uint32_t argc)
{
    for (uint32_t i = 4; i + 1 < argc; i++)
        if (cmd_is_word(&argv[i], "aggregate") && cmd_is_word(&argv[i + 1], "count"))
            return ND_LEVEL_REDIS_8_OPTIONS;
    return 0;
}

/* Looks for WITHSCORE, which older versions would ignore. */
static uint8_t min_apply_level_for_zrank_options(const nd_arg *argv, uint32_t argc)
{
    (void)argv;
    (void)argc;
    return ND_LEVEL_REDIS_8_OPTIONS;
}

static const char *const of_groups[] = {"keepref", "delref", "acked", NULL};

static uint8_t min_apply_level_for_xtrim_options(const nd_arg *argv, uint32_t argc)
{
    return min_apply_level_for_options(argv, argc, 2, of_groups);
}

/* Checks only the options before the entry's id. */
static uint8_t min_apply_level_for_xadd_options(const nd_arg *argv, uint32_t argc)
{
    for (uint32_t i = 2; i + 1 < argc; i++) {
        if (cmd_is_word(&argv[i], "maxlen") || cmd_is_word(&argv[i], "minid"))
            i += argv[i + 1].len == 1 && (argv[i + 1].ptr[0] == '~' || argv[i + 1].ptr[0] == '=') ? 2 : 1;
        else if (cmd_is_word(&argv[i], "limit"))
            i++;
        else if (is_one_of(&argv[i], of_groups))
            return ND_LEVEL_REDIS_8_OPTIONS;
        else if (!cmd_is_word(&argv[i], "nomkstream"))
            break;
    }
    return 0;
}

/* Looks for CLAIM among the options. */
static uint8_t min_apply_level_for_xreadgroup_options(const nd_arg *argv, uint32_t argc)
{
    for (uint32_t i = 1; i < argc && !cmd_is_word(&argv[i], "streams"); i += cmd_is_word(&argv[i], "group") ? 3 : 1)
        if (cmd_is_word(&argv[i], "claim"))
            return ND_LEVEL_STREAM_CLAIMS;
    return 0;
}

static const struct {
    const char *function;
    nd_cmd_forms forms;
} all[] = {{"restore", min_apply_level_for_restore_payload},    {"set", min_apply_level_for_set_options},
           {"bitop", min_apply_level_for_bitop_operator},       {"zunionstore", min_apply_level_for_zstore_options},
           {"zinterstore", min_apply_level_for_zstore_options}, {"xtrim", min_apply_level_for_xtrim_options},
           {"xadd", min_apply_level_for_xadd_options},          {"zrank", min_apply_level_for_zrank_options},
           {"zrevrank", min_apply_level_for_zrank_options},     {"xreadgroup", min_apply_level_for_xreadgroup_options}};

nd_cmd_forms nd_cmd_find_new_option_detector(const char *function)
{
    for (size_t i = 0; i < sizeof all / sizeof *all; i++)
        if (strcmp(all[i].function, function) == 0)
            return all[i].forms;
    return NULL;
}
