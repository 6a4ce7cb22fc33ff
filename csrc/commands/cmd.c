/* cmd.c: the command table (see cmd.h).
 *
 * A name is up to 32 bytes, kept as four lower-cased words, so that a look-up is one multiplication per word and one probe.
 * Invariant: entries[i].row is rows[i]; index[] holds i + 1, 0 = free, and is at most half full.
 */
#include "commands/cmd.h"

#include <errno.h>
#include <string.h>
#include <strings.h>

#include "base/metrics.h"
#include "base/num.h"
#include "commands/cmd_staging.h"

#define ROWS_MAX ND_COMMAND_ROWS
#define INDEX_SIZE 2048
#define IDS_MAX ND_CMD_IDS_MAX
static_assert(ROWS_MAX >= IDS_MAX, "every command id can have a row");
#define NAME_WORDS 4

static_assert(sizeof((nd_cmdrow *)0)->name == NAME_WORDS * sizeof(uint64_t), "a name fills its words");
static_assert(ROWS_MAX * 2 <= INDEX_SIZE, "a probe ends soon");

typedef struct entry {
    uint64_t word[NAME_WORDS]; /* the packed name, or its part after '|' */
    uint32_t len;              /* distinguishes a name with trailing zero bytes */
    uint32_t parent;           /* 1 + the container's number, 0 = none */
    bool container;            /* has subcommands */
} entry;

struct nd_cmdtab {
    uint32_t count;
    uint16_t index[INDEX_SIZE];
    uint16_t by_id[IDS_MAX]; /* 1 + row number */
    entry entries[ROWS_MAX];
    nd_cmdrow rows[ROWS_MAX];
    nd_keyevent events[ROWS_MAX]; /* by row */
};

/* Families that this build knows; each ends with {NULL, NULL}. */
static const nd_cmd_reg *const families[] = {
    nd_cmds_string,      nd_cmds_bitmap,      nd_cmds_generic,      nd_cmds_node,        nd_cmds_once,
    nd_cmds_hash,        nd_cmds_hash_time,   nd_cmds_hash_clock,   nd_cmds_set,         nd_cmds_zset,
    nd_cmds_list,        nd_cmds_state,       nd_cmds_zset_store,   nd_cmds_hyperloglog, nd_cmds_geo,
    nd_cmds_sort,        nd_cmds_lcs,         nd_cmds_dump,         nd_cmds_json,        nd_cmds_json_parts,
    nd_cmds_stream,      nd_cmds_stream_read, nd_cmds_stream_group, nd_cmds_stream_info, nd_cmds_txn_records,
    nd_cmds_series,      nd_cmds_series_read, nd_cmds_search,       nd_cmds_series_find, nd_cmds_series_several,
    nd_cmds_series_owed, nd_cmds_suggest,     nd_cmds_string_if,    nd_cmds_stream_refs, nd_cmds_vset,
    nd_cmds_vset_near,   nd_cmds_series_cold, nd_cmds_check,        nd_cmds_records,     nd_cmds_graph,
    nd_cmds_mirror,      nd_cmds_bloom,       nd_cmds_staging};

nd_cmdtab *nd_cmdtab_new(void) { return calloc(1, sizeof(nd_cmdtab)); }

void nd_cmdtab_free(nd_cmdtab *t) { free(t); }

/* Converts 'A'..'Z' to lower case in each of eight bytes. */
static inline uint64_t lowercase_8_bytes(uint64_t x)
{
    const uint64_t ones = 0x0101010101010101u;
    uint64_t low7 = x & (ones * 0x7f);
    uint64_t from_a = low7 + ones * (0x80 - 'A');
    uint64_t past_z = low7 + ones * (0x7f - 'Z');
    uint64_t upper = (from_a ^ past_z) & ~x & (ones * 0x80);
    return x | upper >> 2;
}

/* Loads at most eight bytes, zero-filled, without reading outside them. */
static inline uint64_t load_up_to_8_bytes(const uint8_t *p, uint32_t n)
{
    uint64_t x = 0;
    if (n >= 8) {
        memcpy(&x, p, 8);
    } else if (n >= 4) {
        uint32_t head, tail;
        memcpy(&head, p, 4);
        memcpy(&tail, p + n - 4, 4);
        x = head | (uint64_t)tail << 8 * (n - 4);
    } else if (n > 0) {
        x = p[0] | (uint64_t)p[n / 2] << 8 * (n / 2) | (uint64_t)p[n - 1] << 8 * (n - 1);
    }
    return x;
}

static inline void pack_name(const uint8_t *name, uint32_t len, uint64_t word[NAME_WORDS])
{
    word[0] = lowercase_8_bytes(load_up_to_8_bytes(name, len));
    word[1] = word[2] = word[3] = 0;
    for (uint32_t i = 1; 8 * i < len; i++)
        word[i] = lowercase_8_bytes(load_up_to_8_bytes(name + 8 * i, len - 8 * i));
}

static inline uint32_t hash_name(const uint64_t word[NAME_WORDS], uint32_t parent)
{
    uint64_t h = word[0] + parent;
    h ^= word[1] * 0x9fb21c651e98df25u ^ word[2] * 0xd6e8feb86659fd93u ^ word[3] * 0xa0761d6478bd642fu;
    return (uint32_t)(h * 0x9e3779b97f4a7c15u >> 53);
}

/* Returns the bucket that holds the name or, if none does, the free one where it would go. */
static inline uint32_t find_bucket(const nd_cmdtab *t, const uint64_t word[NAME_WORDS], uint32_t len, uint32_t parent)
{
    uint32_t at = hash_name(word, parent);
    for (;; at = (at + 1) % INDEX_SIZE) {
        if (t->index[at] == 0)
            return at;
        const entry *e = &t->entries[t->index[at] - 1];
        uint64_t differs = (e->word[0] ^ word[0]) | (e->word[1] ^ word[1]) | (e->word[2] ^ word[2]) |
                           (e->word[3] ^ word[3]) | (e->len ^ len) | (e->parent ^ parent);
        if (differs == 0)
            return at;
    }
}

/* Returns the number of the named row plus 1, or 0 if there is none. */
static inline uint32_t find_row_number(const nd_cmdtab *t, const nd_arg *name, uint32_t parent)
{
    uint64_t word[NAME_WORDS];
    if (name->len - 1 >= sizeof word)
        return 0;
    pack_name(name->ptr, name->len, word);
    return t->index[find_bucket(t, word, name->len, parent)];
}

const nd_cmdrow *nd_cmdtab_find(const nd_cmdtab *t, const nd_arg *argv, uint32_t argc)
{
    uint32_t found = find_row_number(t, &argv[0], 0);
    if (found != 0 && t->entries[found - 1].container && argc >= 2)
        found = find_row_number(t, &argv[1], found);
    return found == 0 ? NULL : &t->rows[found - 1];
}

const nd_cmdrow *nd_cmdtab_by_id(const nd_cmdtab *t, uint16_t id)
{
    return id < IDS_MAX && t->by_id[id] != 0 ? &t->rows[t->by_id[id] - 1] : NULL;
}

static nd_cmd_fn find_command_handler(const char *name)
{
    for (size_t f = 0; f < sizeof families / sizeof *families; f++) {
        for (const nd_cmd_reg *reg = families[f]; reg->name != NULL; reg++) {
            if (strcmp(reg->name, name) == 0)
                return reg->fn;
        }
    }
    return NULL;
}

int nd_cmdtab_add(nd_cmdtab *t, const char *name, uint16_t id, int16_t arity, uint32_t flags, int16_t key_first,
                  int16_t key_last, int16_t key_step, const char *fn)
{
    ND_ASSERT(t->count < ROWS_MAX && id < IDS_MAX && strlen(name) < sizeof t->rows->name);
    nd_cmd_fn function = find_command_handler(fn);
    if (function == NULL && *fn != 0)
        return -ENOENT;
    const char *sub = strchr(name, '|');
    nd_arg own = {(const uint8_t *)name, (uint32_t)strlen(name)};
    uint32_t parent = 0;
    if (sub != NULL) {
        nd_arg container = {own.ptr, (uint32_t)(sub - name)};
        parent = find_row_number(t, &container, 0);
        ND_ASSERT(parent != 0); /* a container's row comes before its subcommands' */
        own = (nd_arg){(const uint8_t *)sub + 1, (uint32_t)strlen(sub + 1)};
    }
    uint64_t word[NAME_WORDS];
    pack_name(own.ptr, own.len, word);
    uint32_t bucket = find_bucket(t, word, own.len, parent);
    if (t->index[bucket] != 0 || t->by_id[id] != 0)
        return -EEXIST;
    if (parent != 0)
        t->entries[parent - 1].container = true;
    entry *e = &t->entries[t->count];
    memcpy(e->word, word, sizeof word);
    e->len = own.len;
    e->parent = parent;
    nd_cmdrow *row = &t->rows[t->count++];
    *row = (nd_cmdrow){.id = id,
                       .arity = arity,
                       .key_first = key_first,
                       .key_last = key_last,
                       .key_step = key_step,
                       .flags = flags,
                       .fn = function,
                       .key_written = {flags & ND_CMD_WRITE, flags & ND_CMD_WRITE},
                       .level = 1,
                       .number = (uint16_t)(t->count - 1)};
    memcpy(row->name, name, strlen(name));
    t->index[bucket] = t->by_id[id] = (uint16_t)t->count;
    return 0;
}

void nd_cmdtab_set_key_access(nd_cmdtab *t, uint16_t id, uint8_t first, uint8_t others)
{
    ND_ASSERT(id < IDS_MAX && t->by_id[id] != 0);
    nd_cmdrow *row = &t->rows[t->by_id[id] - 1];
    row->key_access[0] = first;
    row->key_access[1] = others;
}

void nd_cmdtab_set_keys_written(nd_cmdtab *t, uint16_t id, uint8_t first, uint8_t others)
{
    ND_ASSERT(id < IDS_MAX && t->by_id[id] != 0);
    nd_cmdrow *row = &t->rows[t->by_id[id] - 1];
    row->key_written[0] = first;
    row->key_written[1] = others;
}

void nd_cmdtab_set_traits(nd_cmdtab *t, uint16_t id, uint32_t traits)
{
    ND_ASSERT(id < IDS_MAX && t->by_id[id] != 0);
    t->rows[t->by_id[id] - 1].traits = traits;
}

void nd_cmdtab_set_apply_level(nd_cmdtab *t, uint16_t id, uint8_t level)
{
    ND_ASSERT(id < IDS_MAX && t->by_id[id] != 0 && level >= 1 && level <= ND_APPLY_LEVEL);
    t->rows[t->by_id[id] - 1].level = level;
}

void nd_cmdtab_set_keyspace_event(nd_cmdtab *t, uint16_t id, uint32_t class, uint32_t rule, const char *name,
                                  const char *other)
{
    ND_ASSERT(id < IDS_MAX && t->by_id[id] != 0);
    nd_keyevent *event = &t->events[t->by_id[id] - 1];
    ND_ASSERT(strlen(name) < sizeof event->name && strlen(other) < sizeof event->other);
    *event = (nd_keyevent){.class = class, .rule = rule};
    memcpy(event->name, name, strlen(name));
    memcpy(event->other, other, strlen(other));
}

const nd_keyevent *nd_cmdtab_event_of(const nd_cmdtab *t, const nd_cmdrow *row) { return &t->events[row - t->rows]; }

const nd_cmdrow *nd_cmdtab_unwrap_once(const nd_cmdtab *t, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                                       uint32_t *at)
{
    *at = row->flags & ND_CMD_ONCE ? 2 : 0;
    if (*at == 0)
        return row;
    return argc > *at ? nd_cmdtab_find(t, argv + *at, argc - *at) : NULL;
}

void nd_cmdtab_set_numkeys_position(nd_cmdtab *t, uint16_t id, uint8_t at, uint8_t step)
{
    ND_ASSERT(id < IDS_MAX && t->by_id[id] != 0);
    t->rows[t->by_id[id] - 1].key_count = at;
    t->rows[t->by_id[id] - 1].key_each = step;
}

void nd_cmdtab_set_keys_after_streams(nd_cmdtab *t, uint16_t id)
{
    ND_ASSERT(id < IDS_MAX && t->by_id[id] != 0);
    t->rows[t->by_id[id] - 1].key_streams = true;
}

void nd_cmdtab_set_store_keyword(nd_cmdtab *t, uint16_t id, uint8_t at)
{
    ND_ASSERT(id < IDS_MAX && t->by_id[id] != 0);
    t->rows[t->by_id[id] - 1].key_word = at;
}

static bool is_word(const nd_arg *arg, const char *word)
{
    return arg->len == strlen(word) && strncasecmp((const char *)arg->ptr, word, arg->len) == 0;
}

/* Returns the index of the key after the last STORE or STOREDIST option, or 0 if there is none. */
static uint32_t store_key_index(const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    uint32_t found = 0;
    for (uint32_t i = row->key_word; i + 1 < argc; i++) {
        if (is_word(&argv[i], "store") || is_word(&argv[i], "storedist"))
            found = ++i;
        else if (is_word(&argv[i], "by") || is_word(&argv[i], "get") || is_word(&argv[i], "count"))
            i++;
        else if (is_word(&argv[i], "limit"))
            i += 2;
    }
    return found;
}

/* Returns the index of the n-th key counted by argv[key_count], or 0 if that count is invalid or too large. */
static uint32_t key_index_from_numkeys(const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, uint32_t n)
{
    int64_t count;
    if (row->key_count >= argc || !nd_parse_i64(argv[row->key_count].ptr, argv[row->key_count].len, &count))
        return 0;
    const bool there = n < count && count <= ((int64_t)argc - row->key_count - 1) / row->key_each;
    return there ? row->key_count + 1u + n * row->key_each : 0;
}

/* Returns the index of the n-th key after STREAMS. An option's value is not taken for that word. */
static uint32_t stream_key_index(const nd_arg *argv, uint32_t argc, uint32_t n)
{
    uint32_t i = 1;
    while (i < argc && !is_word(&argv[i], "streams"))
        i += is_word(&argv[i], "group")                                                               ? 3
             : is_word(&argv[i], "count") || is_word(&argv[i], "block") || is_word(&argv[i], "claim") ? 2
                                                                                                      : 1;
    uint32_t behind = i < argc ? argc - i - 1 : 0;
    return behind % 2 == 0 && n < behind / 2 ? i + 1 + n : 0;
}

uint32_t nd_cmdrow_nth_key_index(const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, uint32_t n)
{
    if (__builtin_expect(row->key_count != 0, 0) && (row->key_first == 0 || n > 0))
        return key_index_from_numkeys(row, argv, argc, n - (row->key_first != 0));
    if (row->key_first == 0)
        return row->key_streams ? stream_key_index(argv, argc, n) : 0;
    int64_t last = row->key_last < 0 ? (int64_t)argc + row->key_last : row->key_last;
    int64_t at = row->key_first + (int64_t)n * row->key_step;
    if (at <= last && at < argc)
        return (uint32_t)at;
    return __builtin_expect(row->key_word != 0, 0) && n == 1 ? store_key_index(row, argv, argc) : 0;
}

/* Appends to a bounded error text; what does not fit is left out. */
static uint32_t append_error_text(char *text, uint32_t at, const char *format, const nd_arg *arg, uint32_t bytes_max)
{
    uint32_t shown = (uint32_t)strnlen((const char *)arg->ptr, arg->len < bytes_max ? arg->len : bytes_max);
    uint32_t room = ND_CMD_ERROR_BYTES - at;
    int n = snprintf(text + at, room, format, (int)shown, (const char *)arg->ptr);
    return (uint32_t)n < room ? at + (uint32_t)n : ND_CMD_ERROR_BYTES - 1;
}

void nd_cmdtab_unknown_command_error(const nd_cmdtab *t, const nd_arg *argv, uint32_t argc,
                                     char text[ND_CMD_ERROR_BYTES])
{
    uint32_t at = 0, found = find_row_number(t, &argv[0], 0);
    if (found != 0 && argc >= 2 && t->entries[found - 1].container) {
        const char *name = t->rows[found - 1].name;
        char upper[sizeof t->rows->name] = "";
        for (uint32_t i = 0; i < sizeof upper; i++)
            upper[i] = name[i] >= 'a' && name[i] <= 'z' ? (char)(name[i] - 'a' + 'A') : name[i];
        at = append_error_text(text, at, "ERR unknown subcommand '%.*s'.", &argv[1], 128);
        snprintf(text + at, ND_CMD_ERROR_BYTES - at, " Try %s HELP.", upper);
        return;
    }
    at = append_error_text(text, at, "ERR unknown command '%.*s', with args beginning with: ", &argv[0], 128);
    uint32_t start = at;
    for (uint32_t i = 1; i < argc && at - start < 128; i++)
        at = append_error_text(text, at, "'%.*s' ", &argv[i], 128 - (at - start));
}

void nd_cmdrow_wrong_arity(const nd_cmdrow *row, char text[ND_CMD_ERROR_BYTES])
{
    snprintf(text, ND_CMD_ERROR_BYTES, "ERR wrong number of arguments for '%s' command", row->name);
}
