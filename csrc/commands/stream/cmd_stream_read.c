/* cmd_stream_read.c: XREAD and XREADGROUP. They never wait: blocking.c runs them when there is something to read. */
#include "commands/stream/group.h"
#include "commands/old_entries.h"

#define ERR_DOLLAR \
    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by " \
    "specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set."
#define ERR_NEW "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option."
#define ERR_UNBALANCED "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified."

typedef struct read_options { /* the options of a read */
    bool grouped, waits, noack;
    int64_t timeout_ms;
    int64_t idle_min; /* CLAIM's minimum idle time, or -1 */
    uint64_t count;
    uint32_t group;    /* index of the group's name, which the consumer's follows; 0 = none */
    uint32_t first, n; /* the streams' keys; as many ids follow */
} read_options;

typedef struct source { /* one of the streams that are read */
    stream_id after;
    bool fresh;   /* ">": entries never delivered to the group */
    bool answers; /* the stream appears in the reply */
} source;

static void require_xreadgroup(nd_cmd *c, const read_options *r, const char *option)
{
    char text[128];
    snprintf(text, sizeof text, "ERR The %s option is only supported by XREADGROUP. You called XREAD instead.", option);
    if (!r->grouped)
        cmd_error(c, text);
}

static void parse_timeout(nd_cmd *c, uint32_t i, read_options *r)
{
    r->waits = true;
    r->timeout_ms = cmd_arg_in_range(c, i, INT64_MIN, INT64_MAX, "ERR timeout is not an integer or out of range");
    if (r->timeout_ms < 0)
        cmd_error(c, "ERR timeout is negative");
}

static void parse_claim(nd_cmd *c, uint32_t i, read_options *r)
{
    require_xreadgroup(c, r, "CLAIM");
    r->idle_min = cmd_arg_in_range(c, i, INT64_MIN, INT64_MAX, "ERR min-idle-time is not an integer or out of range");
    if (r->idle_min < 0)
        cmd_error(c, "ERR min-idle-time must be a positive integer");
}

static read_options parse_read_options(nd_cmd *c, bool grouped)
{
    read_options r = {.grouped = grouped, .idle_min = -1, .count = UINT64_MAX};
    for (uint32_t i = 1; i < c->argc && !r.first && !cmd_stopped(c); i++) {
        const nd_arg *arg = cmd_arg(c, i);
        const uint32_t more = c->argc - i - 1;
        if (more && cmd_is_word(arg, "block")) {
            parse_timeout(c, ++i, &r);
        } else if (more && cmd_is_word(arg, "claim")) {
            parse_claim(c, ++i, &r);
        } else if (more && cmd_is_word(arg, "count")) {
            int64_t n = cmd_arg_int(c, ++i);
            r.count = n > 0 ? (uint64_t)n : UINT64_MAX;
        } else if (more && cmd_is_word(arg, "streams")) {
            r.first = i + 1;
            r.n = more / 2;
            if (more % 2)
                cmd_error(c, ERR_UNBALANCED);
        } else if (more >= 2 && cmd_is_word(arg, "group")) {
            require_xreadgroup(c, &r, "GROUP");
            r.group = i + 1;
            i += 2;
        } else if (cmd_is_word(arg, "noack")) {
            require_xreadgroup(c, &r, "NOACK");
            r.noack = true;
        } else {
            cmd_error(c, ERR_SYNTAX);
        }
    }
    if (!r.first)
        cmd_error(c, ERR_SYNTAX);
    if (grouped && !r.group)
        cmd_error(c, "ERR Missing GROUP option for XREADGROUP");
    if (c->waits && !cmd_stopped(c))
        *c->waits = (nd_waits){.first = r.first,
                               .end = r.first + r.n,
                               .timeout_ms = r.timeout_ms,
                               .type = ND_TYPE_STREAM,
                               .once = !r.waits,
                               .polls = r.idle_min >= 0,
                               .group = r.group};
    return r;
}

static bool is_single_char(const nd_arg *a, char sign) { return a->len == 1 && a->ptr[0] == sign; }

/* ---- XREAD ---- */

static source resolve_xread_source(nd_cmd *c, uint32_t key, uint32_t id)
{
    stream s;
    stream_id last;
    source from = {0};
    stream_open(c, key, &s);
    if (cmd_stopped(c))
        return from;
    if (is_single_char(cmd_arg(c, id), '>'))
        cmd_error(c, ERR_NEW);
    const bool has_entries = stream_last_entry(&s, &last);
    if (is_single_char(cmd_arg(c, id), '+')) {
        from.after = has_entries ? last : STREAM_ID_LEAST;
        stream_id_before(&from.after);
    } else {
        from.after = is_single_char(cmd_arg(c, id), '$') ? s.meta.last : stream_arg_id(c, id, 0);
    }
    from.answers = has_entries && stream_id_compare(last, from.after) > 0;
    return from;
}

/* The streams are a map in RESP3, and an array of pairs in RESP2. */
static void write_streams_header(nd_cmd *c, const void *streams)
{
    (c->reply->resp == 3 ? nd_reply_map : nd_reply_array)(c->reply, *(const uint64_t *)streams);
}

static void write_stream_name(nd_cmd *c, const void *key)
{
    if (c->reply->resp != 3)
        cmd_reply_array(c, 2);
    cmd_reply_key(c, *(const uint32_t *)key);
}

static void reply_streams_header(nd_cmd *c, uint64_t streams)
{
    if (cmd_stopped(c))
        return;
    if (streams == 0)
        nd_reply_nil_array(c->reply);
    else
        cmd_reply_per_protocol(c, write_streams_header, &streams);
}

static void reply_stream_name(nd_cmd *c, uint32_t key) { cmd_reply_per_protocol(c, write_stream_name, &key); }

static void reply_stream(nd_cmd *c, uint32_t key, const source *from, uint64_t count)
{
    stream s;
    stream_id first = from->after;
    stream_open(c, key, &s);
    stream_id_next(&first);
    uint64_t rank = stream_rank_from_id(&s, first), n = nd_coll_count(&s.h) - rank;
    reply_stream_name(c, key);
    stream_reply_entries(c, &s, rank, n < count ? n : count, false);
}

/* Replies with the id that "$" stands for when a client begins to wait. */
static void cmd_last_id(nd_cmd *c)
{
    stream s;
    stream_open(c, 1, &s);
    stream_reply_id(c, s.meta.last);
}

/* ---- XREADGROUP ---- */

/* Checks whether the stream has entries for the reply. The stream and the group must exist. */
static source check_group_stream(nd_cmd *c, const read_options *r, uint32_t key, uint32_t id)
{
    stream s;
    stream_id last;
    group_state g;
    source from = {0};
    const nd_arg *group = cmd_arg(c, r->group);
    stream_open(c, key, &s);
    if (cmd_stopped(c))
        return from;
    if (!group_find(&s, group, &g)) {
        nd_arg name = nd_db_strip_prefix(cmd_arg(c, key));
        cmd_errorf(c, "NOGROUP No such key '%.*s' or consumer group '%.*s' in XREADGROUP with GROUP option",
                   (int)name.len, name.ptr, (int)group->len, group->ptr);
        return from;
    }
    if (is_single_char(cmd_arg(c, id), '$'))
        cmd_error(c, ERR_DOLLAR);
    from.after = is_single_char(cmd_arg(c, id), '>') ? STREAM_ID_GREATEST : stream_arg_id(c, id, 0);
    from.fresh = stream_id_compare(from.after, STREAM_ID_GREATEST) == 0;
    from.answers = !from.fresh || (stream_last_entry(&s, &last) && stream_id_compare(last, g.last) > 0);
    return from;
}

/* Whether nothing was removed between the group's last entry and this one, so that its counter goes up by one. */
static bool follows_without_gap(const nd_cmd *c, stream *s, const group_state *g, stream_id first, stream_id id)
{
    if (old_entry_predates_stream_trims(c->level))
        return !stream_has_deletions_from(s, id);
    return stream_id_compare(g->last, first) >= 0 && !stream_has_deletions_from(s, g->last);
}

/* Advances the group past this entry. `first` is the stream's first id. */
static void advance_group_past_entry(const nd_cmd *c, stream *s, group_state *g, stream_id first, stream_id id)
{
    if (g->read != STREAM_READ_UNKNOWN && follows_without_gap(c, s, g, first, id))
        g->read++;
    else if (s->meta.added)
        g->read = stream_entries_added_up_to(s, id);
    g->last = id;
}

typedef struct delivery { /* the entries of one stream that a reply has so far */
    stream_id *ids;
    uint64_t n, cap;
    size_t bytes;
} delivery;

static bool may_deliver_more_entries(const delivery *d, const read_options *r)
{
    return d->n < r->count && d->bytes < CMD_TAKEN_BYTES_MAX;
}

/* Replies with one entry; with CLAIM also with how long it was idle, and how often it was delivered. */
static void deliver_entry(nd_cmd *c, const stream *s, const read_options *r, delivery *d, const nd_elem *entry,
                          const pending_state *was)
{
    if (d->n == d->cap) {
        d->cap = d->cap ? 2 * d->cap : 16;
        stream_id *more = realloc(d->ids, d->cap * sizeof *d->ids);
        ND_ASSERT(more);
        d->ids = more;
    }
    d->ids[d->n++] = stream_id_decode(&entry->key, 0);
    d->bytes += stream_reply_entry_with_extra_slots(c, s, entry, r->idle_min >= 0 ? 2 : 0);
    if (r->idle_min < 0)
        return;
    cmd_reply_int(c, was ? stream_idle_ms(c, pending_delivery_time(was)) : 0);
    cmd_reply_int(c, was ? (int64_t)was->times : 0);
    d->bytes += CMD_TAKEN_FRAME;
}

/* Finds the next entry of a claimable_walk, skipping those that were deleted from the stream. */
static bool next_claimable(stream *s, uint32_t group, nd_walker *w, pending_state *was, nd_place *entry)
{
    nd_elem e;
    while (nd_walker_next(w, &e))
        if (pending_find(s, group, pending_id(&e), was) && stream_find_entry(s, pending_id(&e), entry))
            return true;
    return false;
}

static bool can_claim(nd_cmd *c, stream *s, const read_options *r, uint32_t group)
{
    nd_walker w;
    nd_place entry;
    pending_state was;
    claimable_walk(s, group, c->now_ms - r->idle_min, &w);
    const bool found = next_claimable(s, group, &w, &was, &entry);
    nd_walker_end(&w);
    return found;
}

static void deliver_claimed_entries(nd_cmd *c, stream *s, const read_options *r, uint32_t group, delivery *d)
{
    nd_walker w;
    nd_place entry;
    pending_state was;
    claimable_walk(s, group, c->now_ms - r->idle_min, &w);
    while (may_deliver_more_entries(d, r) && next_claimable(s, group, &w, &was, &entry))
        deliver_entry(c, s, r, d, &entry.elem, &was);
    nd_walker_end(&w);
}

/* Delivers the entries after the group's last one. */
static void deliver_new_entries(nd_cmd *c, stream *s, const read_options *r, stream_id next, delivery *d)
{
    nd_walker w;
    nd_elem e;
    if (!stream_id_next(&next) && r->idle_min >= 0)
        return;
    const uint64_t rank = stream_rank_from_id(s, next), there = nd_coll_count(&s->h) - rank, room = r->count - d->n;
    nd_walker_begin(&w, &s->h, ND_TREE_MAIN, rank, there < room ? there : room, false);
    while (may_deliver_more_entries(d, r) && nd_walker_next(&w, &e))
        deliver_entry(c, s, r, d, &e, NULL);
    nd_walker_end(&w);
}

/* Replies with the entries that CLAIM takes, and then with new ones, up to the reply limit. */
static void reply_new_entries(nd_cmd *c, stream *s, const read_options *r, group_state *g)
{
    const size_t at = c->reply->len;
    delivery d = {0};
    if (r->idle_min >= 0)
        deliver_claimed_entries(c, s, r, g->number, &d);
    const uint64_t claimed = d.n;
    deliver_new_entries(c, s, r, g->last, &d);
    cmd_insert_array_header(c, at, d.n);
    const consumer_state who = consumer_touch(c, s, g->number, cmd_arg(c, r->group + 1), claimed || (d.n && !r->noack));
    stream_id first = STREAM_ID_LEAST;
    stream_first_id_from(s, STREAM_ID_LEAST, &first);
    for (uint64_t i = 0; i < d.n; i++) {
        pending_state p = {0};
        if (i < claimed)
            pending_find(s, g->number, d.ids[i], &p);
        else
            advance_group_past_entry(c, s, g, first, d.ids[i]);
        p = (pending_state){
            .delivered_ms = c->now_ms, .consumer = who.number, .times = p.times + (p.times < INT64_MAX)};
        if (i < claimed || !r->noack)
            pending_assign(s, g->number, d.ids[i], &p);
    }
    group_put(s, cmd_arg(c, r->group), g);
    free(d.ids);
}

/* Replies with the consumer's pending entries. Deleted ones have only their id. */
static void reply_pending(nd_cmd *c, stream *s, const read_options *r, uint32_t group, stream_id after)
{
    const consumer_state who = consumer_touch(c, s, group, cmd_arg(c, r->group + 1), false);
    const size_t at = c->reply->len;
    uint64_t n = 0, from = 0, end = 0;
    size_t bytes = 0;
    nd_walker w;
    nd_elem owed;
    if (stream_id_next(&after)) {
        from = pending_rank_from(s, group, who.number, after);
        end = pending_end_rank(s, group, who.number);
    }
    nd_walker_begin(&w, &s->h, ND_TREE_MAIN, from, end - from < r->count ? end - from : r->count, false);
    for (; bytes < CMD_TAKEN_BYTES_MAX && nd_walker_next(&w, &owed); n++) {
        const stream_id id = pending_id(&owed);
        pending_state p;
        nd_place entry;
        if (!stream_find_entry(s, id, &entry)) {
            cmd_reply_array(c, 2);
            stream_reply_id(c, id);
            nd_reply_nil_array(c->reply);
            continue;
        }
        bytes += stream_reply_entry(c, s, &entry.elem);
        if (pending_find(s, group, id, &p)) {
            p.delivered_ms = c->now_ms;
            p.times =
                old_entry_predates_stream_claims(c->level) ? (uint32_t)(p.times + 1) : p.times + (p.times < INT64_MAX);
            pending_assign(s, group, id, &p);
        }
    }
    nd_walker_end(&w);
    cmd_insert_array_header(c, at, n);
}

static void reply_group_stream(nd_cmd *c, const read_options *r, uint32_t key, const source *from)
{
    stream s;
    group_state g;
    stream_open(c, key, &s);
    if (!group_find(&s, cmd_arg(c, r->group), &g)) /* only after a store failure */
        return;
    reply_stream_name(c, key);
    if (from->fresh)
        reply_new_entries(c, &s, r, &g);
    else
        reply_pending(c, &s, r, g.number, from->after);
}

/* Checks whether CLAIM finds any entry, and marks a consumer that gets nothing as seen. Call after validating all
 * streams. */
static void prepare_group_read(nd_cmd *c, const read_options *r, uint32_t key, source *from)
{
    stream s;
    group_state g;
    const bool claims = from->fresh && r->idle_min >= 0;
    if (from->answers && !claims)
        return;
    stream_open(c, key, &s);
    if (!group_find(&s, cmd_arg(c, r->group), &g)) /* only after a store failure */
        return;
    if (claims)
        idle_index_build(&s);
    from->answers = from->answers || (claims && can_claim(c, &s, r, g.number));
    if (!from->answers)
        consumer_record_empty_poll(c, &s, g.number, cmd_arg(c, r->group + 1));
}

static void read_streams(nd_cmd *c, bool grouped)
{
    read_options r = parse_read_options(c, grouped);
    if (grouped && !cmd_stopped(c))
        group_check_name(c, cmd_arg(c, r.group + 1));
    if (c->waits || cmd_stopped(c))
        return;
    source *from = calloc(r.n, sizeof *from);
    ND_ASSERT(from);
    uint64_t answers = 0;
    const size_t at = c->reply->len;
    for (uint32_t i = 0; i < r.n; i++) {
        const uint32_t key = r.first + i, id = key + r.n;
        from[i] = grouped ? check_group_stream(c, &r, key, id) : resolve_xread_source(c, key, id);
    }
    for (uint32_t i = 0; i < r.n && !cmd_stopped(c); i++) {
        if (grouped)
            prepare_group_read(c, &r, r.first + i, &from[i]);
        answers += from[i].answers;
    }
    reply_streams_header(c, answers);
    for (uint32_t i = 0; i < r.n && !cmd_stopped(c); i++) {
        if (!from[i].answers)
            continue;
        if (grouped)
            reply_group_stream(c, &r, r.first + i, &from[i]);
        else if (cmd_reply_fits(c, at))
            reply_stream(c, r.first + i, &from[i], r.count);
    }
    free(from);
}

static void cmd_xread(nd_cmd *c) { read_streams(c, false); }

static void cmd_xreadgroup(nd_cmd *c) { read_streams(c, true); }

const nd_cmd_reg nd_cmds_stream_read[] = {
    {"xread", cmd_xread}, {"xreadgroup", cmd_xreadgroup}, {"stream_last_id", cmd_last_id}, {NULL, NULL}};
