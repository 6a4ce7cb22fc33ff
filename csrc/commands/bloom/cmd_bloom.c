/* cmd_bloom.c: the BF.* commands, with the replies of RedisBloom. */
#include "base/crc64.h"
#include "commands/bloom/bloom.h"

#define ERR_NOT_FOUND "ERR not found"
#define ERR_EXISTS "ERR item exists"
#define ERR_BAD_CHUNK \
    "ERR received bad data: a chunk must come from BF.SCANDUMP of this server, in order, and of one filter"
#define CHUNK_BYTES (1u << 20)
#define CHECKSUM_BYTES 8
#define LOOKUPS_MAX (1u << 23) /* block lookups per command, since it blocks its worker */

/* ---- creating ---- */

typedef struct settings { /* parameters of a new filter */
    double error;
    uint64_t capacity;
    int64_t expansion; /* -1 = not given */
    bool nonscaling;
} settings;

static const settings defaults = {.error = 0.01, .capacity = 100, .expansion = -1};
#define EXPANSION_DEFAULT 2

static double parse_error_rate(nd_cmd *c, uint32_t i)
{
    const double error = cmd_arg_double(c, i, "ERR bad error rate");
    if (error <= 0 || error >= 1)
        cmd_error(c, "ERR (0 < error rate range < 1)");
    if (error < BLOOM_ERROR_MIN)
        cmd_refuse(c, "ERR the error rate must be at least 1e-15");
    return error;
}

static uint64_t parse_capacity(nd_cmd *c, uint32_t i)
{
    const int64_t capacity = cmd_arg_in_range(c, i, INT64_MIN, INT64_MAX, "ERR bad capacity");
    if (capacity < 1)
        cmd_error(c, "ERR (capacity should be larger than 0)");
    else if ((uint64_t)capacity > BLOOM_CAPACITY_MAX)
        cmd_refuse(c, "ERR the capacity must be at most 68719476736");
    return cmd_stopped(c) ? 1 : (uint64_t)capacity;
}

/* Parses EXPANSION n or NONSCALING at argv[*i]; anything else is a syntax error. */
static void parse_scaling(nd_cmd *c, uint32_t *i, settings *s)
{
    if (cmd_is_word(cmd_arg(c, *i), "nonscaling"))
        s->nonscaling = true;
    else if (*i + 1 < c->argc && cmd_is_word(cmd_arg(c, *i), "expansion"))
        s->expansion =
            cmd_arg_in_range(c, ++*i, 0, BLOOM_EXPANSION_MAX, "ERR bad expansion: it must be from 0 to 32768");
    else
        cmd_error(c, ERR_SYNTAX);
    if (s->nonscaling && s->expansion > 0)
        cmd_error(c, "ERR nonscaling filters cannot expand");
}

static void init_filter(nd_cmd *c, bloom *b, const settings *s)
{
    const int64_t expansion = s->nonscaling ? 0 : s->expansion < 0 ? EXPANSION_DEFAULT : s->expansion;
    if (!cmd_stopped(c) && !bloom_init(b, s->error, s->capacity, (uint32_t)expansion))
        cmd_refuse(c, "ERR the capacity is too large for this error rate");
}

/* BF.RESERVE key error capacity [EXPANSION n] [NONSCALING] */
static void cmd_bf_reserve(nd_cmd *c)
{
    bloom b;
    settings s = defaults;
    s.error = parse_error_rate(c, 2);
    s.capacity = parse_capacity(c, 3);
    for (uint32_t i = 4; i < c->argc && !cmd_stopped(c); i++)
        parse_scaling(c, &i, &s);
    if (bloom_open(c, 1, &b))
        cmd_error(c, ERR_EXISTS);
    init_filter(c, &b, &s);
    if (!cmd_stopped(c))
        bloom_save(&b);
    cmd_reply_ok(c);
}

/* ---- items ---- */

/* Each item is looked up in each layer. With an expansion of 1, the items themselves may add many layers. */
static void check_lookup_limit(nd_cmd *c, const bloom_header *header, uint64_t items, bool adds)
{
    uint64_t layers = header->layers_n;
    if (adds && header->expansion == 1)
        layers += items / header->layers[header->layers_n - 1].capacity;
    if (items * (layers < BLOOM_LAYERS_MAX ? layers : BLOOM_LAYERS_MAX) > LOOKUPS_MAX)
        cmd_refuse(c, "ERR too many items for a filter with so many sub-filters: send fewer at a time");
}

/* Adds the arguments from `first` on, with a reply for each. Without settings, the filter must exist. */
static void add_items(nd_cmd *c, uint32_t first, const settings *s, bool as_array)
{
    bloom b;
    bool changed = false, full = false;
    if (!bloom_open(c, 1, &b)) {
        if (s)
            init_filter(c, &b, s);
        else
            cmd_error(c, ERR_NOT_FOUND);
    }
    if (cmd_stopped(c))
        return;
    check_lookup_limit(c, &b.header, c->argc - first, true);
    if (as_array)
        cmd_reply_array(c, c->argc - first);
    for (uint32_t i = first; i < c->argc && !cmd_stopped(c); i++) {
        const nd_arg *item = cmd_arg(c, i);
        const bloom_added added = !full ? bloom_add(&b, item) : bloom_has(&b, item) ? BLOOM_PRESENT : BLOOM_FULL;
        changed |= added == BLOOM_ADDED;
        full |= added == BLOOM_FULL;
        if (added != BLOOM_FULL)
            nd_reply_bool(c->reply, added == BLOOM_ADDED);
        else if (b.header.expansion)
            nd_reply_error(c->reply, "ERR filter is full: it cannot have more sub-filters");
        else
            nd_reply_error(c->reply, "ERR non scaling filter is full");
    }
    if (changed)
        bloom_save(&b);
}

static void cmd_bf_add(nd_cmd *c) { add_items(c, 2, &defaults, false); }

static void cmd_bf_madd(nd_cmd *c) { add_items(c, 2, &defaults, true); }

/* BF.INSERT key [CAPACITY n] [ERROR rate] [EXPANSION n] [NOCREATE] [NONSCALING] ITEMS item … */
static void cmd_bf_insert(nd_cmd *c)
{
    settings s = defaults;
    bool creates = true;
    uint32_t i = 2;
    for (; i < c->argc && !cmd_stopped(c) && !cmd_is_word(cmd_arg(c, i), "items"); i++) {
        const bool more = i + 1 < c->argc;
        if (more && cmd_is_word(cmd_arg(c, i), "capacity"))
            s.capacity = parse_capacity(c, ++i);
        else if (more && cmd_is_word(cmd_arg(c, i), "error"))
            s.error = parse_error_rate(c, ++i);
        else if (cmd_is_word(cmd_arg(c, i), "nocreate"))
            creates = false;
        else
            parse_scaling(c, &i, &s);
    }
    if (i + 1 >= c->argc)
        cmd_wrong_arity(c, "bf.insert");
    add_items(c, i + 1, creates ? &s : NULL, true);
}

static void look_up_items(nd_cmd *c, bool as_array)
{
    bloom b;
    const bool exists = bloom_open(c, 1, &b);
    if (exists)
        check_lookup_limit(c, &b.header, c->argc - 2, false);
    if (as_array)
        cmd_reply_array(c, c->argc - 2);
    for (uint32_t i = 2; i < c->argc && !cmd_stopped(c); i++)
        nd_reply_bool(c->reply, exists && bloom_has(&b, cmd_arg(c, i)));
}

static void cmd_bf_exists(nd_cmd *c) { look_up_items(c, false); }

static void cmd_bf_mexists(nd_cmd *c) { look_up_items(c, true); }

/* ---- statistics ---- */

static void cmd_bf_card(nd_cmd *c)
{
    bloom b;
    cmd_reply_int(c, bloom_open(c, 1, &b) ? (int64_t)b.header.items : 0);
}

static bool open_existing_filter(nd_cmd *c, bloom *b)
{
    if (!bloom_open(c, 1, b))
        cmd_error(c, ERR_NOT_FOUND);
    return !cmd_stopped(c);
}

static uint64_t layer_bytes(const bloom_layer *layer) { return (uint64_t)layer->blocks * layer->block_bytes; }

/* BF.INFO key [CAPACITY|SIZE|FILTERS|ITEMS|EXPANSION] */
static void cmd_bf_info(nd_cmd *c)
{
    enum { CAPACITY, SIZE, FILTERS, ITEMS, EXPANSION, FIELDS };
    static const char *const words[] = {"capacity", "size", "filters", "items", "expansion"};
    static const char *const labels[] = {"Capacity", "Size", "Number of filters", "Number of items inserted",
                                         "Expansion rate"};
    const bool one = c->argc == 3;
    uint32_t first = 0;
    bloom b;
    if (c->argc > 3)
        cmd_wrong_arity(c, "bf.info");
    if (!open_existing_filter(c, &b))
        return;
    while (one && first < FIELDS && !cmd_is_word(cmd_arg(c, 2), words[first]))
        first++;
    if (first == FIELDS) {
        cmd_error(c, "ERR Invalid information value");
        return;
    }
    uint64_t values[] = {bloom_capacity(&b), bloom_header_bytes(&b.header).len, b.header.layers_n, b.header.items,
                         b.header.expansion};
    for (uint32_t i = 0; i < b.header.layers_n; i++)
        values[SIZE] += layer_bytes(&b.header.layers[i]);
    const bool labelled = !one || c->reply->resp == 3;
    (labelled ? nd_reply_map : nd_reply_array)(c->reply, one ? 1 : FIELDS);
    for (uint32_t i = first; i < (one ? first + 1 : FIELDS); i++) {
        if (labelled)
            nd_reply_simple(c->reply, labels[i]);
        if (i == EXPANSION && values[i] == 0)
            cmd_reply_nil(c);
        else
            cmd_reply_int(c, (int64_t)values[i]);
    }
}

/* BF.DEBUG key: replies with one line for the filter, and one for each layer. */
static void cmd_bf_debug(nd_cmd *c)
{
    char line[192];
    bloom b;
    if (!open_existing_filter(c, &b))
        return;
    unsigned long long left = b.header.items;
    cmd_reply_array(c, 1 + b.header.layers_n);
    nd_reply_bulk(c->reply, line, (size_t)snprintf(line, sizeof line, "size:%llu", left));
    for (uint32_t i = 0; i < b.header.layers_n; i++) {
        const bloom_layer *layer = &b.header.layers[i];
        const unsigned long long bytes = layer_bytes(layer), capacity = layer->capacity,
                                 items = left < capacity ? left : capacity;
        const int n =
            snprintf(line, sizeof line, "bytes:%llu bits:%llu hashes:%u hashwidth:64 capacity:%llu size:%llu ratio:%g",
                     bytes, 8 * bytes, (unsigned)layer->hashes, capacity, items, bloom_layer_error(b.header.error, i));
        nd_reply_bulk(c->reply, line, (size_t)n);
        left -= items;
    }
}

/* ---- chunks ----
 *
 * The first chunk is the header and has the iterator 1. The others are blocks; their iterator is 1 plus the position after their last
 * block. Each chunk ends with a checksum. That of blocks also covers the header's layers, so they fit no filter of another shape.
 */

static uint64_t chunk_checksum(const bloom_header *of_blocks, const nd_arg *content)
{
    const uint64_t shape =
        of_blocks ? nd_crc64(0, (const uint8_t *)of_blocks->layers, of_blocks->layers_n * sizeof(bloom_layer)) : 0;
    return nd_crc64(shape, content->ptr, content->len);
}

/* BF.SCANDUMP key iterator */
static void cmd_bf_scandump(nd_cmd *c)
{
    bloom b;
    nd_reply chunk = {0};
    const int64_t from = cmd_arg_in_range(c, 2, 0, INT64_MAX, "ERR the iterator must be 0, or come from BF.SCANDUMP");
    if (!open_existing_filter(c, &b))
        return;
    uint64_t next = 0;
    if (from == 0) {
        const nd_arg header = bloom_header_bytes(&b.header);
        nd_reply_raw(&chunk, header.ptr, header.len);
    } else {
        next = bloom_blocks_write(&b, (uint64_t)from - 1, CHUNK_BYTES, &chunk);
    }
    if (chunk.len) {
        const uint64_t sum = chunk_checksum(from ? &b.header : NULL, &(nd_arg){chunk.buf, (uint32_t)chunk.len});
        nd_reply_raw(&chunk, &sum, CHECKSUM_BYTES);
    }
    cmd_reply_array(c, 2);
    cmd_reply_int(c, chunk.len ? (int64_t)next + 1 : 0);
    cmd_reply_bulk(c, &(nd_arg){chunk.len ? chunk.buf : (const uint8_t *)"", (uint32_t)chunk.len});
    nd_reply_free(&chunk);
}

/* BF.LOADCHUNK key iterator data */
static void cmd_bf_loadchunk(nd_cmd *c)
{
    bloom b;
    const bool is_header = cmd_arg_in_range(c, 2, 1, INT64_MAX, "ERR the iterator must come from BF.SCANDUMP") == 1;
    const bool exists = bloom_open(c, 1, &b);
    const nd_arg *chunk = cmd_arg(c, 3);
    if (exists == is_header)
        cmd_error(c, exists ? ERR_EXISTS : ERR_NOT_FOUND);
    if (chunk->len <= CHECKSUM_BYTES)
        cmd_error(c, ERR_BAD_CHUNK);
    if (cmd_stopped(c))
        return;
    const nd_arg content = {chunk->ptr, chunk->len - CHECKSUM_BYTES};
    const uint64_t sum = chunk_checksum(is_header ? NULL : &b.header, &content);
    if (memcmp(&sum, content.ptr + content.len, CHECKSUM_BYTES) != 0 ||
        !(is_header ? bloom_header_parse(&content, &b.header) : bloom_blocks_valid(&b.header, &content)))
        cmd_error(c, ERR_BAD_CHUNK);
    else if (is_header)
        bloom_save(&b);
    else
        bloom_blocks_load(&b, &content);
    cmd_reply_ok(c);
}

const nd_cmd_reg nd_cmds_bloom[] = {{"bf_reserve", cmd_bf_reserve},     {"bf_add", cmd_bf_add},
                                    {"bf_madd", cmd_bf_madd},           {"bf_insert", cmd_bf_insert},
                                    {"bf_exists", cmd_bf_exists},       {"bf_mexists", cmd_bf_mexists},
                                    {"bf_card", cmd_bf_card},           {"bf_info", cmd_bf_info},
                                    {"bf_debug", cmd_bf_debug},         {"bf_scandump", cmd_bf_scandump},
                                    {"bf_loadchunk", cmd_bf_loadchunk}, {NULL, NULL}};
