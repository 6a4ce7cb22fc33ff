/* cmd_stream_read.c: XREAD and XREADGROUP. They never wait: blocking.c runs them when there is something to read. */
#include "commands/stream/group.h"

#define ERR_DOLLAR \
    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by " \
    "specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set."
#define ERR_NEW "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option."
#define ERR_UNBALANCED "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified."

typedef struct reading { /* the options of a read */
    bool grouped, waits, noack;
    int64_t timeout_ms;
    uint64_t count;
    uint32_t group;    /* argument: the group's name; the consumer's stands behind it; 0 = none is named */
    uint32_t first, n; /* the streams' keys; as many ids follow */
} reading;

typedef struct source { /* one stream of it */
    stream_id after;
    bool fresh;   /* ">": what nobody of the group was given */
    bool answers; /* it has a part in the reply */
} source;

static void only_grouped(nd_cmd *c, const reading *r, const char *option)
{
    char text[128];
    snprintf(text, sizeof text, "ERR The %s option is only supported by XREADGROUP. You called XREAD instead.", option);
    if (!r->grouped)
        cmd_error(c, text);
}

static void parse_timeout(nd_cmd *c, uint32_t i, reading *r)
{
    r->waits = true;
    r->timeout_ms = cmd_arg_within(c, i, INT64_MIN, INT64_MAX, "ERR timeout is not an integer or out of range");
    if (r->timeout_ms < 0)
        cmd_error(c, "ERR timeout is negative");
}

static reading parse(nd_cmd *c, bool grouped)
{
    reading r = {.grouped = grouped, .count = UINT64_MAX};
    for (uint32_t i = 1; i < c->argc && !r.first && !cmd_stopped(c); i++) {
        const nd_arg *arg = cmd_arg(c, i);
        const uint32_t more = c->argc - i - 1;
        if (more && cmd_word(arg, "block")) {
            parse_timeout(c, ++i, &r);
        } else if (more && cmd_word(arg, "count")) {
            int64_t n = cmd_arg_int(c, ++i);
            r.count = n > 0 ? (uint64_t)n : UINT64_MAX;
        } else if (more && cmd_word(arg, "streams")) {
            r.first = i + 1;
            r.n = more / 2;
            if (more % 2)
                cmd_error(c, ERR_UNBALANCED);
        } else if (more >= 2 && cmd_word(arg, "group")) {
            only_grouped(c, &r, "GROUP");
            r.group = i + 1;
            i += 2;
        } else if (cmd_word(arg, "noack")) {
            only_grouped(c, &r, "NOACK");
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
                               .group = r.group};
    return r;
}

static bool is_sign(const nd_arg *a, char sign) { return a->len == 1 && a->ptr[0] == sign; }

/* ---- XREAD ---- */

static source look(nd_cmd *c, uint32_t key, uint32_t id)
{
    stream s;
    stream_id last;
    source from = {0};
    stream_open(c, key, &s);
    if (cmd_stopped(c))
        return from;
    if (is_sign(cmd_arg(c, id), '>'))
        cmd_error(c, ERR_NEW);
    from.after = is_sign(cmd_arg(c, id), '$') ? s.meta.last : stream_arg_id(c, id, 0);
    from.answers = stream_last_entry(&s, &last) && stream_id_compare(last, from.after) > 0;
    return from;
}

/* The streams are a map in RESP3, and an array of pairs in RESP2. */
static void write_head(nd_cmd *c, const void *streams)
{
    (c->reply->resp == 3 ? nd_reply_map : nd_reply_array)(c->reply, *(const uint64_t *)streams);
}

static void write_name(nd_cmd *c, const void *key)
{
    if (c->reply->resp != 3)
        cmd_reply_array(c, 2);
    cmd_reply_key(c, *(const uint32_t *)key);
}

static void reply_head(nd_cmd *c, uint64_t streams)
{
    if (cmd_stopped(c))
        return;
    if (streams == 0)
        nd_reply_nil_array(c->reply);
    else
        cmd_reply_shaped(c, write_head, &streams);
}

static void reply_name(nd_cmd *c, uint32_t key) { cmd_reply_shaped(c, write_name, &key); }

static void reply_stream(nd_cmd *c, uint32_t key, const source *from, uint64_t count)
{
    stream s;
    stream_id first = from->after;
    stream_open(c, key, &s);
    stream_id_next(&first);
    uint64_t rank = stream_entries_from(&s, first), n = nd_coll_count(&s.h) - rank;
    reply_name(c, key);
    stream_reply_entries(c, &s, rank, n < count ? n : count, false);
}

/* The id that "$" stands for when a client begins to wait. */
static void cmd_last_id(nd_cmd *c)
{
    stream s;
    stream_open(c, 1, &s);
    stream_reply_id(c, s.meta.last);
}

/* ---- XREADGROUP ---- */

/* Whether the stream has something to answer with; it has to exist, and the group too. */
static source look_grouped(nd_cmd *c, const reading *r, uint32_t key, uint32_t id)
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
        nd_arg name = nd_db_name(cmd_arg(c, key));
        cmd_errorf(c, "NOGROUP No such key '%.*s' or consumer group '%.*s' in XREADGROUP with GROUP option",
                   (int)name.len, name.ptr, (int)group->len, group->ptr);
        return from;
    }
    if (is_sign(cmd_arg(c, id), '$'))
        cmd_error(c, ERR_DOLLAR);
    from.after = is_sign(cmd_arg(c, id), '>') ? STREAM_ID_GREATEST : stream_arg_id(c, id, 0);
    from.fresh = stream_id_compare(from.after, STREAM_ID_GREATEST) == 0;
    from.answers = !from.fresh || (stream_last_entry(&s, &last) && stream_id_compare(last, g.last) > 0);
    return from;
}

/* Whether nothing was removed between the group's last entry and this one, so that its counter goes up by one. */
static bool follows_directly(const nd_cmd *c, stream *s, const group_state *g, stream_id first, stream_id id)
{
    if (c->level < STREAM_LEVEL_OF_REDIS_8)
        return !stream_has_gap(s, id);
    return stream_id_compare(g->last, first) >= 0 && !stream_has_gap(s, g->last);
}

/* The group goes on to behind this entry; `first` is the stream's first one. */
static void advance(const nd_cmd *c, stream *s, group_state *g, stream_id first, stream_id id)
{
    if (g->read != STREAM_READ_UNKNOWN && follows_directly(c, s, g, first, id))
        g->read++;
    else if (s->meta.added)
        g->read = stream_read_at(s, id);
    g->last = id;
}

/* Entries that nobody of the group was given, as many as a client may be owed. */
static void reply_fresh(nd_cmd *c, stream *s, const reading *r, const consumer_state *who, group_state *g)
{
    stream_id next = g->last;
    stream_id_next(&next);
    const uint64_t rank = stream_entries_from(s, next), there = nd_coll_count(&s->h) - rank;
    const uint64_t most = there < r->count ? there : r->count;
    const size_t at = c->reply->len;
    stream_id *ids = NULL;
    uint64_t n = 0, cap = 0;
    size_t bytes = 0;
    nd_walker w;
    nd_elem e;
    nd_walker_begin(&w, &s->h, ND_TREE_MAIN, rank, most, false);
    while (bytes < CMD_TAKEN_BYTES_MAX && nd_walker_next(&w, &e)) {
        if (n == cap) {
            cap = cap ? 2 * cap : 16;
            stream_id *more = realloc(ids, cap * sizeof *ids);
            ND_ASSERT(more);
            ids = more;
        }
        ids[n++] = stream_id_of(&e.key, 0);
        bytes += stream_reply_entry(c, s, &e);
    }
    nd_walker_end(&w);
    cmd_reply_array_at(c, at, n);
    const pending_state given = {.given_ms = c->now_ms, .consumer = who->number, .times = 1};
    stream_id first = STREAM_ID_LEAST;
    stream_first_from(s, STREAM_ID_LEAST, &first);
    for (uint64_t i = 0; i < n; i++) {
        advance(c, s, g, first, ids[i]);
        if (!r->noack)
            pending_give(s, g->number, ids[i], &given);
    }
    group_put(s, cmd_arg(c, r->group), g);
    free(ids);
}

/* Replies with the entries that the consumer was given before, and owes: only the id of those that are gone. */
static void reply_owed(nd_cmd *c, stream *s, const reading *r, const consumer_state *who, uint32_t group,
                       stream_id after)
{
    const size_t at = c->reply->len;
    uint64_t n = 0, from = 0, end = 0;
    size_t bytes = 0;
    nd_walker w;
    nd_elem owed;
    if (stream_id_next(&after)) {
        from = pending_from(s, group, who->number, after);
        end = pending_end(s, group, who->number);
    }
    nd_walker_begin(&w, &s->h, ND_TREE_MAIN, from, end - from < r->count ? end - from : r->count, false);
    for (; bytes < CMD_TAKEN_BYTES_MAX && nd_walker_next(&w, &owed); n++) {
        uint8_t key[STREAM_KEY_BYTES];
        const stream_id id = pending_id(&owed);
        pending_state p;
        nd_place entry;
        nd_arg k = {key, stream_id_key(key, id)};
        if (!stream_find(s, &k, &entry)) {
            cmd_reply_array(c, 2);
            stream_reply_id(c, id);
            nd_reply_nil_array(c->reply);
            continue;
        }
        bytes += stream_reply_entry(c, s, &entry.elem);
        if (pending_find(s, group, id, &p)) {
            p.given_ms = c->now_ms;
            p.times++;
            pending_give(s, group, id, &p);
        }
    }
    nd_walker_end(&w);
    cmd_reply_array_at(c, at, n);
}

static void reply_grouped(nd_cmd *c, const reading *r, uint32_t key, const source *from)
{
    stream s;
    group_state g;
    stream_open(c, key, &s);
    if (!group_find(&s, cmd_arg(c, r->group), &g)) /* the store fails */
        return;
    reply_name(c, key);
    const consumer_state who = consumer_see(&s, g.number, cmd_arg(c, r->group + 1), c->now_ms);
    if (from->fresh)
        reply_fresh(c, &s, r, &who, &g);
    else
        reply_owed(c, &s, r, &who, g.number, from->after);
}

static void read_streams(nd_cmd *c, bool grouped)
{
    reading r = parse(c, grouped);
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
        from[i] = grouped ? look_grouped(c, &r, key, id) : look(c, key, id);
        answers += from[i].answers;
    }
    reply_head(c, answers);
    for (uint32_t i = 0; i < r.n && !cmd_stopped(c); i++) {
        if (!from[i].answers)
            continue;
        if (grouped)
            reply_grouped(c, &r, r.first + i, &from[i]);
        else if (cmd_reply_fits(c, at))
            reply_stream(c, r.first + i, &from[i], r.count);
    }
    free(from);
}

static void cmd_xread(nd_cmd *c) { read_streams(c, false); }

static void cmd_xreadgroup(nd_cmd *c) { read_streams(c, true); }

const nd_cmd_reg nd_cmds_stream_read[] = {
    {"xread", cmd_xread}, {"xreadgroup", cmd_xreadgroup}, {"stream_last_id", cmd_last_id}, {NULL, NULL}};
