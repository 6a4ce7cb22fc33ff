/* cmd_stream_group.c: XGROUP, and the commands on pending entries: XACK, XNACK, XPENDING, XCLAIM, XAUTOCLAIM. */
#include "commands/stream/group.h"
#include "commands/old_entries.h"

/* ---- XGROUP ---- */

/* Parses ENTRIESREAD n and, where it is allowed, MKSTREAM, from argv[5] on. */
static int64_t parse_group_options(nd_cmd *c, bool *makes)
{
    int64_t read = STREAM_READ_UNKNOWN;
    for (uint32_t i = 5; i < c->argc && !cmd_stopped(c); i++) {
        if (makes && cmd_is_word(cmd_arg(c, i), "mkstream")) {
            *makes = true;
        } else if (i + 1 < c->argc && cmd_is_word(cmd_arg(c, i), "entriesread")) {
            read = cmd_arg_int(c, ++i);
            if (read < 0 && read != STREAM_READ_UNKNOWN)
                cmd_error(c, "ERR value for ENTRIESREAD must be positive or -1");
        } else {
            cmd_errorf(c, "ERR unknown subcommand or wrong number of arguments for '%.*s'. Try XGROUP HELP.",
                       (int)cmd_arg(c, 1)->len, cmd_arg(c, 1)->ptr);
        }
    }
    return read;
}

/* Opens the stream argv[2] and the group argv[3]. A missing one is an error, unless the command creates it. */
static bool open_group(nd_cmd *c, stream *s, group_state *g, bool makes_stream, bool needs_group)
{
    stream_open(c, 2, s);
    if (!cmd_stopped(c) && !s->h.exists && !makes_stream)
        cmd_error(c,
                  "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the "
                  "MKSTREAM option to create an empty stream automatically.");
    const bool found = !cmd_stopped(c) && group_find(s, cmd_arg(c, 3), g);
    if (!found && needs_group && !cmd_stopped(c)) {
        nd_arg name = nd_db_strip_prefix(cmd_arg(c, 2));
        cmd_errorf(c, "NOGROUP No such consumer group '%.*s' for key name '%.*s'", (int)cmd_arg(c, 3)->len,
                   cmd_arg(c, 3)->ptr, (int)name.len, name.ptr);
    }
    return found;
}

/* Parses an id, where "$" means the stream's last. */
static stream_id parse_group_id(nd_cmd *c, const stream *s, uint32_t i)
{
    const nd_arg *a = cmd_arg(c, i);
    return a->len == 1 && a->ptr[0] == '$' ? s->meta.last : stream_arg_id(c, i, 0);
}

/* A group cannot have read more entries than were ever added; its lag would be negative. */
static int64_t clamp_entries_read(const nd_cmd *c, const stream *s, int64_t given)
{
    const bool too_many = given > 0 && (uint64_t)given > s->meta.added;
    return too_many && !old_entry_predates_stream_claims(c->level) ? (int64_t)s->meta.added : given;
}

static void cmd_xgroup_create(nd_cmd *c)
{
    bool makes = false;
    stream s;
    group_state g = {.read = parse_group_options(c, &makes)};
    int64_t read = g.read;
    bool found = open_group(c, &s, &g, makes, false);
    group_check_name(c, cmd_arg(c, 3));
    stream_id last = parse_group_id(c, &s, 4);
    if (found)
        cmd_error(c, "BUSYGROUP Consumer Group name already exists");
    if (cmd_stopped(c))
        return;
    g = (group_state){.last = last, .read = clamp_entries_read(c, &s, read)};
    group_create(&s, cmd_arg(c, 3), &g);
    cmd_reply_ok(c);
}

static void cmd_xgroup_setid(nd_cmd *c)
{
    stream s;
    group_state g;
    int64_t read = parse_group_options(c, NULL);
    open_group(c, &s, &g, false, true);
    const bool is_end = cmd_is_word(cmd_arg(c, 4), "-") || cmd_is_word(cmd_arg(c, 4), "+");
    const stream_id last =
        is_end && !old_entry_predates_stream_trims(c->level) ? stream_arg_bound(c, 4, false) : parse_group_id(c, &s, 4);
    if (cmd_stopped(c))
        return;
    g.last = last;
    g.read = clamp_entries_read(c, &s, read);
    group_put(&s, cmd_arg(c, 3), &g);
    cmd_reply_ok(c);
}

static void cmd_xgroup_destroy(nd_cmd *c)
{
    stream s;
    group_state g;
    bool found = open_group(c, &s, &g, false, false);
    if (found)
        group_drop(&s, cmd_arg(c, 3), &g);
    cmd_reply_int(c, found);
}

static void cmd_xgroup_createconsumer(nd_cmd *c)
{
    stream s;
    group_state g;
    consumer_state who;
    open_group(c, &s, &g, false, true);
    group_check_name(c, cmd_arg(c, 4));
    if (cmd_stopped(c))
        return;
    bool there = consumer_find(&s, g.number, cmd_arg(c, 4), &who);
    if (!there)
        consumer_touch(c, &s, g.number, cmd_arg(c, 4), false);
    cmd_reply_int(c, !there);
}

static void cmd_xgroup_delconsumer(nd_cmd *c)
{
    stream s;
    group_state g;
    consumer_state who;
    open_group(c, &s, &g, false, true);
    bool there = !cmd_stopped(c) && consumer_find(&s, g.number, cmd_arg(c, 4), &who);
    cmd_reply_int(c, there ? (int64_t)consumer_drop(&s, g.number, cmd_arg(c, 4), &who) : 0);
}

static void cmd_xgroup_help(nd_cmd *c)
{
    static const char *const lines[] = {
        "XGROUP <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "CREATE <key> <groupname> <id|$> [option]",
        "    Create a new consumer group. Options are:",
        "    * MKSTREAM",
        "      Create the empty stream if it does not exist.",
        "    * ENTRIESREAD entries_read",
        "      Set the group's entries_read counter (internal use).",
        "CREATECONSUMER <key> <groupname> <consumer>",
        "    Create a new consumer in the specified group.",
        "DELCONSUMER <key> <groupname> <consumer>",
        "    Remove the specified consumer.",
        "DESTROY <key> <groupname>",
        "    Remove the specified group.",
        "SETID <key> <groupname> <id|$> [ENTRIESREAD entries_read]",
        "    Set the current group ID and entries_read counter.",
        "HELP",
        "    Prints this help.",
    };
    nd_reply_array(c->reply, sizeof lines / sizeof *lines);
    for (size_t i = 0; i < sizeof lines / sizeof *lines; i++)
        nd_reply_simple(c->reply, lines[i]);
}

/* ---- XACK ---- */

static void cmd_xack(nd_cmd *c)
{
    stream s;
    group_state g;
    pending_state p;
    int64_t gone = 0;
    stream_open(c, 1, &s);
    const bool found = !cmd_stopped(c) && group_find(&s, cmd_arg(c, 2), &g);
    for (uint32_t i = 3; found && i < c->argc; i++)
        (void)stream_arg_id(c, i, 0);
    for (uint32_t i = 3; found && i < c->argc && !cmd_stopped(c); i++) {
        stream_id id = stream_arg_id(c, i, 0);
        if (!pending_find(&s, g.number, id, &p))
            continue;
        pending_drop(&s, g.number, id, &p);
        gone++;
    }
    cmd_reply_int(c, gone);
}

/* ---- XNACK ---- */

typedef struct nack {
    bool silent, fatal, force;
    int64_t times;       /* RETRYCOUNT, or -1 */
    uint32_t first, end; /* the arguments that are ids */
} nack;

/* Parses SILENT|FAIL|FATAL, and then in any order: IDS n id … [RETRYCOUNT n] [FORCE] */
static nack parse_nack(nd_cmd *c)
{
    nack how = {
        .silent = cmd_is_word(cmd_arg(c, 3), "silent"), .fatal = cmd_is_word(cmd_arg(c, 3), "fatal"), .times = -1};
    if (!how.silent && !how.fatal && !cmd_is_word(cmd_arg(c, 3), "fail"))
        cmd_error(c, "ERR mode must be SILENT, FAIL, or FATAL");
    for (uint32_t i = 4; i < c->argc && !cmd_stopped(c); i++) {
        const nd_arg *a = cmd_arg(c, i);
        const bool more = i + 1 < c->argc;
        if (more && cmd_is_word(a, "ids") && !how.first) {
            const int64_t n = cmd_arg_in_range(c, ++i, 1, INT64_MAX, "ERR numids must be a positive integer");
            if (n >= c->argc - i)
                cmd_error(c, "ERR number of IDs doesn't match numids");
            how.first = i + 1;
            i += (uint32_t)n;
            how.end = i + 1;
        } else if (more && cmd_is_word(a, "retrycount")) {
            how.times = cmd_arg_int(c, ++i);
            if (how.times < 0)
                cmd_error(c, "ERR Invalid RETRYCOUNT value, must be >= 0");
        } else if (cmd_is_word(a, "force")) {
            how.force = true;
        } else {
            cmd_errorf(c, "ERR Unrecognized XNACK option '%.*s'", (int)a->len, a->ptr);
        }
    }
    if (!how.first)
        cmd_error(c, "ERR syntax error, expected IDS keyword");
    for (uint32_t i = how.first; i < how.end && !cmd_stopped(c); i++)
        (void)stream_arg_id(c, i, 0);
    return how;
}

static void cmd_xnack(nd_cmd *c)
{
    stream s;
    group_state g;
    int64_t released = 0;
    stream_open(c, 1, &s);
    group_find_or_reply(c, &s, &g);
    const nack how = parse_nack(c);
    for (uint32_t i = how.first; i < how.end && !cmd_stopped(c); i++) {
        const stream_id id = stream_arg_id(c, i, 0);
        pending_state p = {0};
        nd_place entry;
        if (!pending_find(&s, g.number, id, &p) && !(how.force && stream_find_entry(&s, id, &entry)))
            continue;
        const uint64_t by_mode = how.fatal ? INT64_MAX : p.times - (how.silent && p.times > 0);
        pending_clear_owner(&s, g.number, id, how.times >= 0 ? (uint64_t)how.times : by_mode);
        released++;
    }
    cmd_reply_int(c, released);
}

/* ---- XPENDING ---- */

/* Whether the pending entry has been idle for at least idle_min. An entry without an owner always qualifies. */
static bool meets_min_idle_time(const nd_cmd *c, const pending_state *p, int64_t idle_min)
{
    return idle_min <= 0 || !p->consumer || c->now_ms - p->delivered_ms >= idle_min;
}

static void reply_id_at(nd_cmd *c, stream *s, uint64_t rank)
{
    nd_place p;
    if (nd_coll_at(&s->h, ND_TREE_MAIN, rank, &p))
        stream_reply_id(c, pending_id(&p.elem));
}

/* Replies with the number of pending entries, their first and last id, and the count for each consumer. */
static void reply_pending_summary(nd_cmd *c, stream *s, uint32_t group)
{
    const uint64_t first = pending_rank_from(s, group, 0, STREAM_ID_LEAST), n = group_pending_count(s, group);
    cmd_reply_array(c, 4);
    cmd_reply_int(c, (int64_t)n);
    if (n == 0) {
        cmd_reply_nil(c);
        cmd_reply_nil(c);
        nd_reply_nil_array(c->reply);
        return;
    }
    reply_id_at(c, s, first);
    reply_id_at(c, s, first + n - 1);
    const size_t at = c->reply->len;
    uint64_t owing = 0;
    nd_walker w;
    nd_elem e;
    consumers_walk(s, group, &w);
    while (cmd_reply_fits(c, at) && nd_walker_next(&w, &e)) {
        char text[24];
        nd_arg name;
        const uint64_t owed = consumer_pending_count(s, group, consumer_decode(&e, &name).number);
        if (owed == 0)
            continue;
        owing++;
        cmd_reply_array(c, 2);
        cmd_reply_bulk(c, &name);
        cmd_reply_bulk(c, &(nd_arg){(const uint8_t *)text, nd_print_i64(text, (int64_t)owed)});
    }
    nd_walker_end(&w);
    cmd_insert_array_header(c, at, owing);
}

typedef struct pending_range {
    int64_t idle_min, count;
    stream_id lo, hi;
    uint32_t consumer; /* index of the consumer's name; 0 = any */
} pending_range;

/* Parses [IDLE min-idle] start end count [consumer] */
static pending_range parse_pending_range(nd_cmd *c)
{
    uint32_t i = 3;
    pending_range r = {0};
    if (c->argc < 6 || c->argc > 9) {
        cmd_error(c, ERR_SYNTAX);
        return r;
    }
    if (cmd_is_word(cmd_arg(c, i), "idle")) {
        r.idle_min = cmd_arg_int(c, i + 1);
        i += 2;
        if (c->argc < 8) {
            cmd_error(c, ERR_SYNTAX);
            return r;
        }
    }
    r.count = cmd_arg_int(c, i + 2);
    r.lo = stream_arg_bound(c, i, false);
    r.hi = stream_arg_bound(c, i + 1, true);
    r.consumer = c->argc > i + 3 ? i + 3 : 0;
    return r;
}

#define LOOKUP_COST 8 /* cost of looking up one pending entry, in entries iterated */

/* Counts the group's pending entries in the range, or one consumer's (not 0). Sets *from to the first one's rank. */
static uint64_t count_pending_in_range(stream *s, uint32_t group, uint32_t consumer, const pending_range *r,
                                       uint64_t *from)
{
    stream_id behind = r->hi;
    *from = pending_rank_from(s, group, consumer, r->lo);
    return (stream_id_next(&behind) ? pending_rank_from(s, group, consumer, behind)
                                    : pending_end_rank(s, group, consumer)) -
           *from;
}

/* Starts iterating over the candidates. Only the group's list has idle times, so it is also used for a consumer with
 * many entries. */
static void walk_pending(stream *s, uint32_t group, uint32_t consumer, const pending_range *r, nd_walker *w)
{
    uint64_t from, n = count_pending_in_range(s, group, consumer, r, &from), group_from;
    if (consumer && r->idle_min) {
        const uint64_t all = count_pending_in_range(s, group, 0, r, &group_from);
        if (all / LOOKUP_COST < n) {
            from = group_from;
            n = all;
        }
    }
    nd_walker_begin(w, &s->h, ND_TREE_MAIN, from, n, false);
}

static void reply_pending(nd_cmd *c, stream *s, uint32_t group, const pending_range *r)
{
    const size_t at = c->reply->len;
    consumer_state who = {0};
    const bool there = !r->consumer || consumer_find(s, group, cmd_arg(c, r->consumer), &who);
    int64_t given = 0;
    nd_walker w;
    nd_elem e;
    if (!there || r->count <= 0 || stream_id_compare(r->lo, r->hi) > 0) {
        cmd_reply_array(c, 0);
        return;
    }
    walk_pending(s, group, who.number, r, &w);
    while (given < r->count && cmd_reply_fits(c, at) && nd_walker_next(&w, &e)) {
        pending_state p;
        nd_place place;
        if (e.key.ptr[0] == STREAM_PENDING)
            p = pending_decode(&e);
        else if (!pending_find(s, group, pending_id(&e), &p))
            continue;
        if ((who.number && p.consumer != who.number) || !meets_min_idle_time(c, &p, r->idle_min))
            continue;
        given++;
        cmd_reply_array(c, 4);
        stream_reply_id(c, pending_id(&e));
        nd_arg name = consumer_name(s, group, p.consumer, &place);
        cmd_reply_bulk(c, &name);
        cmd_reply_int(c, p.consumer ? stream_idle_ms(c, p.delivered_ms) : -1);
        cmd_reply_int(c, (int64_t)p.times);
    }
    nd_walker_end(&w);
    cmd_insert_array_header(c, at, (uint64_t)given);
}

static void cmd_xpending(nd_cmd *c)
{
    stream s;
    group_state g;
    pending_range r = {0};
    if (c->argc != 3)
        r = parse_pending_range(c);
    stream_open(c, 1, &s);
    group_find_or_reply(c, &s, &g);
    if (cmd_stopped(c))
        return;
    if (c->argc == 3)
        reply_pending_summary(c, &s, g.number);
    else
        reply_pending(c, &s, g.number, &r);
}

/* ---- XCLAIM, XAUTOCLAIM ---- */

typedef struct claim {
    int64_t idle_min, delivered_ms, times; /* times < 0: increment the delivery count */
    bool force, only_ids;
    consumer_state who; /* the claiming consumer, which is created with its first entry */
} claim;

/* Gives a pending entry to its new consumer, and adds its part of the reply; returns about how many bytes that is. */
static size_t claim_entry(nd_cmd *c, stream *s, uint32_t group, claim *how, stream_id id, const pending_state *was,
                          const nd_elem *entry)
{
    size_t bytes = STREAM_ID_CHARS;
    if (how->only_ids)
        stream_reply_id(c, id);
    else
        bytes = stream_reply_entry(c, s, entry);
    if (!how->who.number)
        how->who = consumer_touch(c, s, group, cmd_arg(c, 3), true);
    uint64_t times = how->times >= 0 ? (uint64_t)how->times : was->times + !how->only_ids;
    times = times < pending_delivery_count_max(c->level) ? times : pending_delivery_count_max(c->level);
    pending_assign(s, group, id,
                   &(pending_state){.delivered_ms = how->delivered_ms, .consumer = how->who.number, .times = times});
    return bytes;
}

/* Parses the options after XCLAIM's ids. *last gets LASTID, to which the group advances. */
static void parse_claim(nd_cmd *c, uint32_t i, claim *how, stream_id *last)
{
    for (; i < c->argc && !cmd_stopped(c); i++) {
        const nd_arg *a = cmd_arg(c, i);
        const bool more = i + 1 < c->argc;
        if (cmd_is_word(a, "force"))
            how->force = true;
        else if (cmd_is_word(a, "justid"))
            how->only_ids = true;
        else if (more && cmd_is_word(a, "idle"))
            how->delivered_ms = (int64_t)((uint64_t)c->now_ms -
                                          (uint64_t)cmd_arg_in_range(c, ++i, INT64_MIN, INT64_MAX,
                                                                     "ERR Invalid IDLE option argument for XCLAIM"));
        else if (more && cmd_is_word(a, "time"))
            how->delivered_ms =
                cmd_arg_in_range(c, ++i, INT64_MIN, INT64_MAX, "ERR Invalid TIME option argument for XCLAIM");
        else if (more && cmd_is_word(a, "retrycount"))
            how->times =
                cmd_arg_in_range(c, ++i, INT64_MIN, INT64_MAX, "ERR Invalid RETRYCOUNT option argument for XCLAIM");
        else if (more && cmd_is_word(a, "lastid"))
            *last = stream_arg_id(c, ++i, 0);
        else
            cmd_errorf(c, "ERR Unrecognized XCLAIM option '%.*s'", (int)a->len, a->ptr);
    }
    if (how->delivered_ms < 0 || how->delivered_ms > c->now_ms)
        how->delivered_ms = c->now_ms;
}

static void cmd_xclaim(nd_cmd *c)
{
    stream s;
    group_state g;
    claim how = {.delivered_ms = c->now_ms, .times = -1};
    stream_id last = {0, 0}, id;
    uint32_t end = 5;
    stream_open(c, 1, &s);
    group_find_or_reply(c, &s, &g);
    how.idle_min = cmd_arg_in_range(c, 4, INT64_MIN, INT64_MAX, "ERR Invalid min-idle-time argument for XCLAIM");
    while (end < c->argc && stream_id_parse(cmd_arg(c, end), 0, &id, NULL))
        end++;
    parse_claim(c, end, &how, &last);
    group_check_name(c, cmd_arg(c, 3));
    if (cmd_stopped(c))
        return;
    if (stream_id_compare(last, g.last) > 0) {
        g.last = last;
        group_put(&s, cmd_arg(c, 2), &g);
    }
    const size_t at = c->reply->len;
    size_t bytes = 0;
    uint64_t claimed = 0;
    for (uint32_t i = 5; i < end && bytes < CMD_TAKEN_BYTES_MAX; i++) {
        pending_state p = {.times = 1};
        nd_place entry;
        id = stream_arg_id(c, i, 0);
        const bool pending = pending_find(&s, g.number, id, &p);
        if (!stream_find_entry(&s, id, &entry)) {
            if (pending)
                pending_drop(&s, g.number, id, &p);
            continue;
        }
        if (pending ? !meets_min_idle_time(c, &p, how.idle_min) : !how.force)
            continue;
        bytes += claim_entry(c, &s, g.number, &how, id, &p, &entry.elem);
        claimed++;
    }
    if (!claimed)
        consumer_record_empty_poll(c, &s, g.number, cmd_arg(c, 3));
    cmd_insert_array_header(c, at, claimed);
}

static uint64_t parse_autoclaim(nd_cmd *c, claim *how)
{
    int64_t count = 100;
    for (uint32_t i = 6; i < c->argc && !cmd_stopped(c); i++) {
        if (i + 1 < c->argc && cmd_is_word(cmd_arg(c, i), "count"))
            count = cmd_arg_in_range(c, ++i, 1, INT64_MAX / 16, "ERR COUNT must be > 0");
        else if (cmd_is_word(cmd_arg(c, i), "justid"))
            how->only_ids = true;
        else
            cmd_error(c, ERR_SYNTAX);
    }
    return (uint64_t)count;
}

#define AUTOCLAIM_SCAN_FACTOR 10 /* entries examined for each one requested */

static void cmd_xautoclaim(nd_cmd *c)
{
    stream s;
    group_state g;
    claim how = {.delivered_ms = c->now_ms, .times = -1};
    how.idle_min = cmd_arg_in_range(c, 4, INT64_MIN, INT64_MAX, "ERR Invalid min-idle-time argument for XAUTOCLAIM");
    const stream_id start = stream_arg_bound(c, 5, false);
    uint64_t count = parse_autoclaim(c, &how), looks = count * AUTOCLAIM_SCAN_FACTOR, claimed = 0, gone_n = 0;
    stream_open(c, 1, &s);
    group_find_or_reply(c, &s, &g);
    group_check_name(c, cmd_arg(c, 3));
    if (cmd_stopped(c))
        return;
    nd_reply *to = c->reply, entries = {.resp = to->resp, .discard = to->discard}, gone = entries;
    uint64_t rank = pending_rank_from(&s, g.number, 0, start), end = pending_end_rank(&s, g.number, 0);
    size_t bytes = 0;
    c->reply = &entries; /* cppcheck-suppress autoVariables; it is put back below */
    for (nd_place p; looks-- && count && bytes < CMD_TAKEN_BYTES_MAX && rank < end; rank++) {
        nd_place entry;
        if (!nd_coll_at(&s.h, ND_TREE_MAIN, rank, &p))
            break;
        const stream_id id = pending_id(&p.elem);
        const pending_state was = pending_decode(&p.elem);
        const bool there = stream_find_entry(&s, id, &entry);
        if (there && !meets_min_idle_time(c, &was, how.idle_min))
            continue;
        count--;
        if (there) {
            const bool first = !how.who.number;
            bytes += claim_entry(c, &s, g.number, &how, id, &was, &entry.elem);
            claimed++;
            if (first) { /* a new consumer shifts the ranks of the pending entries */
                rank = pending_rank_from(&s, g.number, 0, id);
                end = pending_end_rank(&s, g.number, 0);
            }
            continue;
        }
        char text[STREAM_ID_CHARS];
        nd_reply_bulk(&gone, text, stream_id_print(text, id));
        gone_n++;
        pending_drop(&s, g.number, id, &was);
        rank--;
        end--;
    }
    c->reply = to;
    cmd_reply_array(c, 3);
    if (rank < end)
        reply_id_at(c, &s, rank);
    else
        stream_reply_id(c, STREAM_ID_LEAST);
    cmd_reply_array(c, claimed);
    nd_reply_raw(to, entries.buf, entries.len);
    cmd_reply_array(c, gone_n);
    nd_reply_raw(to, gone.buf, gone.len);
    nd_reply_free(&entries);
    nd_reply_free(&gone);
    if (!claimed)
        consumer_record_empty_poll(c, &s, g.number, cmd_arg(c, 3));
}

const nd_cmd_reg nd_cmds_stream_group[] = {{"xgroup_create", cmd_xgroup_create},
                                           {"xgroup_setid", cmd_xgroup_setid},
                                           {"xgroup_destroy", cmd_xgroup_destroy},
                                           {"xgroup_createconsumer", cmd_xgroup_createconsumer},
                                           {"xgroup_delconsumer", cmd_xgroup_delconsumer},
                                           {"xgroup_help", cmd_xgroup_help},
                                           {"xack", cmd_xack},
                                           {"xnack", cmd_xnack},
                                           {"xpending", cmd_xpending},
                                           {"xclaim", cmd_xclaim},
                                           {"xautoclaim", cmd_xautoclaim},
                                           {NULL, NULL}};
