/* cold.c: see cold.h. */
#include "commands/series/cold.h"

#include "commands/series/rules.h"

#define BLOCKS_MIN 8 /* fewest blocks in a part below the size limit: a reference costs a quarter of a block */
#define WANTS_MAX (1u << 20)
#define BACK_PARTS 64 /* parts restored at once for a write, before it is retried */
#define ERR_LACKS "TRYAGAIN these samples are in object storage: they are being fetched, try again in a moment"
#define ERR_ROOM \
    "ERR this needs more samples from object storage at once than half of [series] cold_memory_bytes_max: ask for " \
    "fewer"

/* ---- requests for archived parts ---- */

/* Requests a part: u32 length of all that follows, u8 1 = restore it into the series, u16 vShard, i64 begin, u64 hash,
 * u64 offset, u32 bytes, u16 length of the object's name, the name, the key */
static void request_archived_part(series *s, int64_t begin, const cold_ref *r)
{
    nd_cmd *c = s->c;
    if (!c->cold || nd_reply_is_unheard(c->reply) || c->cold->wants.len > WANTS_MAX)
        return;
    nd_reply *to = &c->cold->wants;
    const uint8_t back = !c->reads;
    const uint16_t vshard = (uint16_t)s->h.vshard, name = (uint16_t)r->object.len;
    const uint32_t size = 33 + r->object.len + s->h.key.len;
    nd_reply_raw(to, &size, 4);
    nd_reply_raw(to, &back, 1);
    nd_reply_raw(to, &vshard, 2);
    nd_reply_raw(to, &begin, 8);
    nd_reply_raw(to, &r->hash, 8);
    nd_reply_raw(to, &r->offset, 8);
    nd_reply_raw(to, &r->bytes, 4);
    nd_reply_raw(to, &name, 2);
    nd_reply_raw(to, r->object.ptr, r->object.len);
    nd_reply_raw(to, s->h.key.ptr, s->h.key.len);
}

const uint8_t *series_cached_part(series *s, int64_t begin, const cold_ref *r)
{
    nd_cmd *c = s->c;
    const uint8_t *part = NULL;
    if (c->lacks == LACKS_ROOM)
        return NULL;
    c->parts_bytes += r->bytes;
    if (c->reads && c->cold) {
        if (c->parts_bytes > c->cold->cache.bytes_max / 2) {
            c->lacks = LACKS_ROOM;
            return NULL;
        }
        part = cold_cache_find(&c->cold->cache, r);
    }
    if (!part) {
        c->lacks = LACKS_PARTS;
        request_archived_part(s, begin, r);
    }
    return part;
}

bool series_require_unarchived(series *s, int64_t from, int64_t to, bool deletes)
{
    nd_walker w;
    nd_elem e;
    uint32_t lacking = 0;
    if (s->h.type != ND_TYPE_COLD || !s->h.exists || from > to)
        return true;
    const uint64_t rank = series_block_rank_at_time(s, from), first = rank ? rank : 1,
                   end = series_block_rank_at_time(s, to);
    nd_walker_begin(&w, &s->h, ND_TREE_MAIN, first, end >= first ? end - first + 1 : 0, false);
    while (lacking < BACK_PARTS && nd_walker_next(&w, &e)) {
        const int64_t begin = series_block_begin(&e);
        const cold_ref r = series_is_archive_ref(&e) ? cold_ref_decode(e.val.ptr, e.val.len) : (cold_ref){.last = -1};
        if (r.last < from || (deletes && begin >= from && r.last <= to))
            continue;
        request_archived_part(s, begin, &r);
        lacking++;
    }
    nd_walker_end(&w);
    if (lacking) {
        s->c->lacks = LACKS_PARTS;
        cmd_error(s->c, ERR_LACKS);
    }
    return !lacking;
}

void series_reply_if_archived(nd_cmd *c, size_t at)
{
    c->reply->len = at;
    nd_reply_error(c->reply, c->lacks == LACKS_ROOM ? ERR_ROOM : ERR_LACKS);
}

/* ---- parts of a series ---- */

static double first_or_last_value_of_block(const nd_elem *e, bool last, int64_t *at)
{
    int64_t ts[SAMPLES_MAX];
    double v[SAMPLES_MAX];
    const uint32_t n = samples_read(series_block_begin(e), e->val.ptr, e->val.len, ts, v);
    ND_ASSERT(n);
    *at = ts[last ? n - 1 : 0];
    return v[last ? n - 1 : 0];
}

/* Collects the blocks of ranks [rank, end) into a part, stopping at a reference or at bytes_max. */
static cold_ref collect_blocks(series *s, uint64_t rank, uint64_t end, uint32_t bytes_max, uint8_t part[COLD_PART_MAX])
{
    cold_ref r = {0};
    nd_walker w;
    nd_elem e;
    int64_t first;
    nd_walker_begin(&w, &s->h, ND_TREE_MAIN, rank, end > rank ? end - rank : 0, false);
    while (r.blocks < COLD_BLOCKS_MAX && nd_walker_next(&w, &e) && !series_is_archive_ref(&e) &&
           r.bytes + COLD_BLOCK_HEAD + e.val.len <= bytes_max) {
        r.bytes = cold_part_add(part, r.bytes, series_block_begin(&e), &e.val);
        r.samples += samples_count(e.val.ptr, e.val.len);
        if (r.blocks++ == 0)
            r.first_v = first_or_last_value_of_block(&e, false, &first);
        r.last_v = first_or_last_value_of_block(&e, true, &r.last);
    }
    nd_walker_end(&w);
    r.hash = cold_part_checksum(part, r.bytes);
    return r;
}

/* Returns the time from which samples stay local: the age limit, or the start of an open bucket if that is earlier. */
static int64_t local_samples_start(series *s, int64_t last, int64_t after_ms)
{
    int64_t from = last > after_ms ? last - after_ms : 0;
    series_extra x = s->meta.rules ? series_load_extra(s) : (series_extra){0};
    for (uint32_t i = 0; i < x.n_rules; i++) {
        const int64_t open = range_bucket_start(last, x.rules[i].bucket_ms, x.rules[i].align_ms);
        from = open < from ? open : from;
    }
    series_extra_free(&x);
    return from;
}

static void append_part_to_archive(nd_reply *to, const series *s, int64_t begin, const cold_ref *r, const uint8_t *part)
{
    const uint16_t vshard = (uint16_t)s->h.vshard;
    nd_reply_raw(to, &vshard, 2);
    nd_reply_raw(to, &s->h.key.len, 4);
    nd_reply_raw(to, s->h.key.ptr, s->h.key.len);
    nd_reply_raw(to, &begin, 8);
    nd_reply_raw(to, &r->hash, 8);
    nd_reply_raw(to, &r->bytes, 4);
    nd_reply_raw(to, part, r->bytes);
}

void series_parts_to_archive(nd_cmd *c, const nd_arg *key, int64_t after_ms, size_t bytes_max, nd_reply *to)
{
    series s;
    nd_place p;
    series_open_key(c, c->vshard, key, &s);
    const sample last = series_last_sample(&s);
    if (!last.known)
        return;
    uint8_t *part = malloc(COLD_PART_MAX);
    ND_ASSERT(part);
    /* Exclude the block that contains the limit, since it may extend past it. */
    const uint64_t end = series_block_rank_at_time(&s, local_samples_start(&s, last.ts, after_ms));
    for (uint64_t rank = 1; rank < end && to->len < bytes_max && nd_coll_at(&s.h, ND_TREE_MAIN, rank, &p);) {
        const int64_t begin = series_block_begin(&p.elem);
        const cold_ref r = collect_blocks(&s, rank, end, COLD_PART_MAX, part);
        if (r.blocks >= BLOCKS_MIN)
            append_part_to_archive(to, &s, begin, &r, part);
        rank += r.blocks ? r.blocks : 1;
    }
    free(part);
}

void series_list_objects(nd_cmd *c, const nd_arg *key, nd_reply *to)
{
    series s;
    nd_walker w;
    nd_elem e;
    size_t before = SIZE_MAX;
    series_open_key(c, c->vshard, key, &s);
    if (!s.h.exists || s.h.type != ND_TYPE_COLD)
        return;
    nd_walker_begin(&w, &s.h, ND_TREE_MAIN, 1, UINT64_MAX, false);
    while (nd_walker_next(&w, &e)) {
        const cold_ref r = series_is_archive_ref(&e) ? cold_ref_decode(e.val.ptr, e.val.len) : (cold_ref){0};
        if (!r.object.len || (before != SIZE_MAX &&
                              nd_bytes_equal(&r.object, &(nd_arg){to->buf + before, (uint32_t)(to->len - before)})))
            continue;
        nd_reply_raw(to, &r.object.len, 4);
        before = to->len;
        nd_reply_raw(to, r.object.ptr, r.object.len);
    }
    nd_walker_end(&w);
}

/* ---- the commands ---- */

/* nd.ts.cool key begin hash bytes object offset: replaces blocks with a reference. Replies 0 if they have changed, else
 * 1. */
static void cmd_nd_ts_cool(nd_cmd *c)
{
    series s;
    nd_place p;
    const int64_t begin = cmd_arg_int(c, 2), hash = cmd_arg_int(c, 3);
    const uint32_t bytes = (uint32_t)cmd_arg_in_range(c, 4, 1, COLD_PART_MAX, ERR_SYNTAX);
    const int64_t offset = cmd_arg_in_range(c, 6, 0, INT64_MAX, ERR_SYNTAX);
    if (cmd_arg(c, 5)->len > COLD_NAME_MAX)
        cmd_error(c, ERR_SYNTAX);
    series_open(c, 1, &s);
    if (cmd_stopped(c))
        return;
    uint8_t *part = malloc(COLD_PART_MAX), value[COLD_REF_MAX];
    ND_ASSERT(part);
    const uint64_t rank = series_block_rank_at_time(&s, begin);
    cold_ref r = {0};
    if (rank && nd_coll_at(&s.h, ND_TREE_MAIN, rank, &p) && series_block_begin(&p.elem) == begin)
        r = collect_blocks(&s, rank, nd_coll_count(&s.h) - 1, bytes, part);
    free(part);
    if (r.bytes != bytes || (int64_t)r.hash != hash) {
        cmd_reply_int(c, 0);
        return;
    }
    if (s.h.type != ND_TYPE_COLD) {
        const int rc = nd_store_retype(c->store, c->vshard, &c->argv[1], ND_TYPE_COLD);
        if (rc < 0) {
            cmd_record_store_error(c, rc);
            return;
        }
        series_open(c, 1, &s);
    }
    r.object = *cmd_arg(c, 5);
    r.offset = (uint64_t)offset;
    cmd_remove_range(&s.h, rank + 1, r.blocks - 1u);
    series_put_block(&s, begin, &(nd_arg){value, cold_ref_write(&r, value)});
    cmd_reply_int(c, 1);
}

/* nd.ts.warm key begin part: replaces a reference with its blocks. */
static void cmd_nd_ts_warm(nd_cmd *c)
{
    series s;
    nd_place p;
    uint32_t at[COLD_BLOCKS_MAX];
    int64_t begin = cmd_arg_int(c, 2);
    const nd_arg *part = cmd_arg(c, 3);
    const uint32_t n = cold_part_find_block_offsets(part->ptr, part->len, at);
    series_open(c, 1, &s);
    if (cmd_stopped(c))
        return;
    const uint64_t rank = s.h.type == ND_TYPE_COLD ? series_block_rank_at_time(&s, begin) : 0;
    bool same = n && rank && nd_coll_at(&s.h, ND_TREE_MAIN, rank, &p) && series_is_archive_ref(&p.elem);
    if (same) {
        const cold_ref r = cold_ref_decode(p.elem.val.ptr, p.elem.val.len);
        same = r.bytes == part->len && r.hash == cold_part_checksum(part->ptr, part->len);
    }
    for (uint32_t i = 0; i < n && same; i++) { /* the first block replaces the reference */
        const nd_arg block = cold_part_block(part->ptr, at[i], &begin);
        series_put_block(&s, begin, &block);
    }
    cmd_reply_int(c, same);
}

const nd_cmd_reg nd_cmds_series_cold[] = {{"nd_ts_cool", cmd_nd_ts_cool}, {"nd_ts_warm", cmd_nd_ts_warm}, {NULL, NULL}};
