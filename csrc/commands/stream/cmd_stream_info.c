/* cmd_stream_info.c: XINFO. */
#include "commands/stream/group.h"

#define FULL_COUNT 10       /* default COUNT of entries, and of pending ones per group and consumer */
#define NODE_ENTRIES 100ull /* entries per node in Redis */

static void reply_map_header(nd_cmd *c, size_t pairs)
{
    if (!cmd_stopped(c))
        nd_reply_map(c->reply, pairs);
}

static void reply_field_name(nd_cmd *c, const char *text)
{
    cmd_reply_bulk(c, &(nd_arg){(const uint8_t *)text, (uint32_t)strlen(text)});
}

static void reply_int_field(nd_cmd *c, const char *text, int64_t v)
{
    reply_field_name(c, text);
    cmd_reply_int(c, v);
}

static void reply_id_field(nd_cmd *c, const char *text, stream_id id)
{
    reply_field_name(c, text);
    stream_reply_id(c, id);
}

/* Opens the stream argv[2]. A missing key is an error. */
static void open_stream(nd_cmd *c, stream *s)
{
    stream_open(c, 2, s);
    if (!cmd_stopped(c) && !s->h.exists)
        cmd_error(c, ERR_NO_KEY);
}

static void reply_syntax_error(nd_cmd *c)
{
    cmd_errorf(c, "ERR unknown subcommand or wrong number of arguments for '%.*s'. Try XINFO HELP.",
               (int)cmd_arg(c, 1)->len, cmd_arg(c, 1)->ptr);
}

/* ---- groups ---- */

/* Replies with the group's entries-read and lag. Either may be unknown. */
static void reply_entries_read_and_lag(nd_cmd *c, stream *s, const group_state *g)
{
    int64_t read = g->read;
    reply_field_name(c, "entries-read");
    if (read == STREAM_READ_UNKNOWN)
        cmd_reply_nil(c);
    else
        cmd_reply_int(c, read);
    reply_field_name(c, "lag");
    if (read == STREAM_READ_UNKNOWN || stream_has_deletions_from(s, g->last))
        read = stream_entries_added_up_to(s, g->last);
    stream_id first;
    if (s->meta.added == 0 || !stream_first_id_from(s, STREAM_ID_LEAST, &first))
        cmd_reply_int(c, 0);
    else if (stream_id_compare(g->last, first) < 0 && stream_id_compare(s->meta.deleted, first) < 0)
        cmd_reply_int(c, (int64_t)s->meta.length); /* a trim may have removed entries that the group has not read */
    else if (read == STREAM_READ_UNKNOWN)
        cmd_reply_nil(c);
    else
        cmd_reply_int(c, (int64_t)s->meta.added - read);
}

static void cmd_xinfo_groups(nd_cmd *c)
{
    stream s;
    nd_walker w;
    nd_elem e;
    nd_arg own;
    const size_t at = c->reply->len;
    open_stream(c, &s);
    if (cmd_stopped(c))
        return;
    cmd_reply_array(c, groups_walk(&s, &w));
    while (cmd_reply_fits(c, at) && nd_walker_next(&w, &e)) {
        const group_state g = group_decode(&e, &own);
        nd_walker consumers;
        reply_map_header(c, 6);
        reply_field_name(c, "name");
        cmd_reply_bulk(c, &own);
        reply_int_field(c, "consumers", (int64_t)consumers_walk(&s, g.number, &consumers));
        reply_int_field(c, "pending", (int64_t)group_pending_count(&s, g.number));
        reply_id_field(c, "last-delivered-id", g.last);
        reply_entries_read_and_lag(c, &s, &g);
    }
    nd_walker_end(&w);
}

static void cmd_xinfo_consumers(nd_cmd *c)
{
    stream s;
    group_state g;
    nd_walker w;
    nd_elem e;
    nd_arg own;
    const size_t at = c->reply->len;
    open_stream(c, &s);
    if (!cmd_stopped(c) && !group_find(&s, cmd_arg(c, 3), &g)) {
        nd_arg key = nd_db_strip_prefix(cmd_arg(c, 2));
        cmd_errorf(c, "NOGROUP No such consumer group '%.*s' for key name '%.*s'", (int)cmd_arg(c, 3)->len,
                   cmd_arg(c, 3)->ptr, (int)key.len, key.ptr);
    }
    if (cmd_stopped(c))
        return;
    cmd_reply_array(c, consumers_walk(&s, g.number, &w));
    while (cmd_reply_fits(c, at) && nd_walker_next(&w, &e)) {
        const consumer_state who = consumer_decode(&e, &own);
        reply_map_header(c, 4);
        reply_field_name(c, "name");
        cmd_reply_bulk(c, &own);
        reply_int_field(c, "pending", (int64_t)consumer_pending_count(&s, g.number, who.number));
        reply_int_field(c, "idle", stream_idle_ms(c, who.seen_ms));
        reply_int_field(c, "inactive", who.active_ms == CONSUMER_NEVER_ACTIVE ? -1 : stream_idle_ms(c, who.active_ms));
    }
    nd_walker_end(&w);
}

/* ---- STREAM ---- */

/* Replies with the first pending entries of a consumer, or of a group together with their consumers' names. */
static void reply_pending(nd_cmd *c, stream *s, uint32_t group, uint32_t consumer, uint64_t most)
{
    const uint64_t from = pending_rank_from(s, group, consumer, STREAM_ID_LEAST),
                   n = pending_end_rank(s, group, consumer) - from;
    const uint64_t shown = n < most ? n : most;
    const size_t at = c->reply->len;
    nd_walker w;
    nd_elem e;
    reply_int_field(c, "pel-count", (int64_t)n);
    reply_field_name(c, "pending");
    cmd_reply_array(c, shown);
    nd_walker_begin(&w, &s->h, ND_TREE_MAIN, from, shown, false);
    while (cmd_reply_fits(c, at) && nd_walker_next(&w, &e)) {
        pending_state p = {0};
        nd_place place;
        pending_find(s, group, pending_id(&e), &p);
        cmd_reply_array(c, consumer ? 3 : 4);
        stream_reply_id(c, pending_id(&e));
        if (!consumer) {
            nd_arg own = consumer_name(s, group, p.consumer, &place);
            cmd_reply_bulk(c, &own);
        }
        cmd_reply_int(c, pending_delivery_time(&p));
        cmd_reply_int(c, (int64_t)p.times);
    }
    nd_walker_end(&w);
}

static void reply_group(nd_cmd *c, stream *s, const nd_elem *group, uint64_t most)
{
    const size_t at = c->reply->len;
    nd_arg own;
    nd_walker w;
    nd_elem e;
    const group_state g = group_decode(group, &own);
    reply_map_header(c, 7);
    reply_field_name(c, "name");
    cmd_reply_bulk(c, &own);
    reply_id_field(c, "last-delivered-id", g.last);
    reply_entries_read_and_lag(c, s, &g);
    reply_pending(c, s, g.number, 0, most);
    reply_field_name(c, "consumers");
    cmd_reply_array(c, consumers_walk(s, g.number, &w));
    while (cmd_reply_fits(c, at) && nd_walker_next(&w, &e)) {
        const consumer_state who = consumer_decode(&e, &own);
        reply_map_header(c, 5);
        reply_field_name(c, "name");
        cmd_reply_bulk(c, &own);
        reply_int_field(c, "seen-time", who.seen_ms);
        reply_int_field(c, "active-time", who.active_ms);
        reply_pending(c, s, g.number, who.number, most);
    }
    nd_walker_end(&w);
}

static void reply_xinfo_stream_full(nd_cmd *c, stream *s, uint64_t most)
{
    const uint64_t shown = s->meta.length < most ? s->meta.length : most;
    const size_t at = c->reply->len;
    nd_walker w;
    nd_elem e;
    reply_field_name(c, "entries");
    stream_reply_entries(c, s, nd_coll_count(&s->h) - s->meta.length, shown, false);
    reply_field_name(c, "groups");
    cmd_reply_array(c, groups_walk(s, &w));
    while (cmd_reply_fits(c, at) && nd_walker_next(&w, &e))
        reply_group(c, s, &e, most);
    nd_walker_end(&w);
}

static void reply_first_or_last_entry(nd_cmd *c, stream *s, const char *text, uint64_t rank)
{
    nd_place p;
    reply_field_name(c, text);
    if (s->meta.length && nd_coll_at(&s->h, ND_TREE_MAIN, rank, &p))
        stream_reply_entry(c, s, &p.elem);
    else
        cmd_reply_nil(c);
}

/* XINFO STREAM key [FULL [COUNT n]] */
static void cmd_xinfo_stream(nd_cmd *c)
{
    stream s;
    nd_walker w;
    stream_id first = {0, 0};
    int64_t most = FULL_COUNT;
    const bool full = c->argc > 3;
    open_stream(c, &s);
    if (full && (!cmd_is_word(cmd_arg(c, 3), "full") || c->argc == 5 || c->argc > 6 ||
                 (c->argc == 6 && !cmd_is_word(cmd_arg(c, 4), "count"))))
        reply_syntax_error(c);
    if (c->argc == 6) {
        most = cmd_arg_int(c, 5);
        most = most < 0 ? FULL_COUNT : most == 0 ? INT64_MAX : most;
    }
    if (cmd_stopped(c))
        return;
    const uint64_t nodes = (s.meta.length + NODE_ENTRIES - 1) / NODE_ENTRIES, n = nd_coll_count(&s.h);
    stream_first_id_from(&s, STREAM_ID_LEAST, &first);
    reply_map_header(c, full ? 9 : 10);
    reply_int_field(c, "length", (int64_t)s.meta.length);
    reply_int_field(c, "radix-tree-keys", (int64_t)nodes);
    reply_int_field(c, "radix-tree-nodes", (int64_t)nodes + 1);
    reply_id_field(c, "last-generated-id", s.meta.last);
    reply_id_field(c, "max-deleted-entry-id", s.meta.deleted);
    reply_int_field(c, "entries-added", (int64_t)s.meta.added);
    reply_id_field(c, "recorded-first-entry-id", first);
    if (full) {
        reply_xinfo_stream_full(c, &s, (uint64_t)most);
        return;
    }
    reply_int_field(c, "groups", (int64_t)groups_walk(&s, &w));
    reply_first_or_last_entry(c, &s, "first-entry", n - s.meta.length);
    reply_first_or_last_entry(c, &s, "last-entry", n - 1);
}

static void cmd_xinfo_help(nd_cmd *c)
{
    static const char *const lines[] = {
        "XINFO <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "CONSUMERS <key> <groupname>",
        "    Show consumers of <groupname>.",
        "GROUPS <key>",
        "    Show the stream consumer groups.",
        "STREAM <key> [FULL [COUNT <count>]",
        "    Show information about the stream.",
        "HELP",
        "    Prints this help.",
    };
    nd_reply_array(c->reply, sizeof lines / sizeof *lines);
    for (size_t i = 0; i < sizeof lines / sizeof *lines; i++)
        nd_reply_simple(c->reply, lines[i]);
}

const nd_cmd_reg nd_cmds_stream_info[] = {{"xinfo_stream", cmd_xinfo_stream},
                                          {"xinfo_groups", cmd_xinfo_groups},
                                          {"xinfo_consumers", cmd_xinfo_consumers},
                                          {"xinfo_help", cmd_xinfo_help},
                                          {NULL, NULL}};
