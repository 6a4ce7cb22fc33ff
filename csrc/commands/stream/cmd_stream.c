/* cmd_stream.c: the commands about a stream's entries: adding, reading ranges, trimming. Replies and errors are those of Redis 7.0. */
#include "commands/stream/refs.h"
#include "commands/old_entries.h"

/* ---- trimming ---- */

#define NODE_ENTRIES 100 /* entries per node in Redis, where a "~" trim removes only whole nodes */
#define LIMIT_DEFAULT (100 * NODE_ENTRIES)

typedef struct trim {
    enum { TRIM_NOT, TRIM_LENGTH, TRIM_ID } by;
    bool about, limited;
    stream_refs_rule refs;
    uint64_t length, limit;
    stream_id from;
} trim;

/* Parses MAXLEN|MINID [=|~] threshold at argv[i]. Returns the index of its last argument. */
static uint32_t parse_threshold(nd_cmd *c, uint32_t i, trim *t)
{
    const bool by_length = cmd_is_word(cmd_arg(c, i), "maxlen");
    const nd_arg *next = cmd_arg(c, ++i);
    if (t->by)
        cmd_error(c, "ERR syntax error, MAXLEN and MINID options at the same time are not compatible");
    t->about = false;
    if (i + 1 < c->argc && next->len == 1 && (next->ptr[0] == '~' || next->ptr[0] == '='))
        t->about = cmd_arg(c, i++)->ptr[0] == '~';
    if (by_length) {
        int64_t n = cmd_arg_int(c, i);
        if (n < 0)
            cmd_error(c, "ERR The MAXLEN argument must be >= 0.");
        t->length = (uint64_t)n;
    } else {
        t->from = stream_arg_id(c, i, 0);
    }
    t->by = by_length ? TRIM_LENGTH : TRIM_ID;
    return i;
}

static uint64_t parse_limit(nd_cmd *c, uint32_t i)
{
    int64_t n = cmd_arg_int(c, i);
    if (n < 0)
        cmd_error(c, "ERR The LIMIT argument must be >= 0.");
    return (uint64_t)n;
}

static void check_trim_options(nd_cmd *c, trim *t)
{
    if (t->limit && !t->by)
        cmd_error(c, "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy");
    if (t->limited && !t->about)
        cmd_error(c, "ERR syntax error, LIMIT cannot be used without the special ~ option");
    if (t->about && !t->limited)
        t->limit = LIMIT_DEFAULT;
}

/* Returns how many of at most `most` entries an approximate trim removes, in whole Redis nodes. Node boundaries are
 * derived from the entries ever added, which matches Redis while none was deleted and all are short. */
static uint64_t approximate_trim_count(const stream *s, const trim *t, uint64_t most)
{
    uint64_t gone = 0, first = s->meta.added - s->meta.length;
    while (gone < s->meta.length) {
        uint64_t node = NODE_ENTRIES - (first + gone) % NODE_ENTRIES, left = s->meta.length - gone;
        node = node < left ? node : left;
        if (gone + node > most || (t->limit && gone + node > t->limit))
            break;
        gone += node;
    }
    return gone;
}

/* DELREF: removes the `n` oldest entries, and the groups' references to them. */
static uint64_t trim_with_refs(stream *s, const stream_refs *refs, uint64_t n)
{
    uint64_t gone = 0;
    for (nd_place p; gone < n && nd_coll_at(&s->h, ND_TREE_MAIN, nd_coll_count(&s->h) - s->meta.length, &p); gone++) {
        stream_refs_prepare_entry_delete(s, refs, stream_id_decode(&p.elem.key, 0));
        cmd_remove_range(&s->h, nd_coll_count(&s->h) - s->meta.length, 1);
        s->meta.length--;
    }
    return gone;
}

/* ACKED: removes up to `most` entries, and passes over those that a group still needs. */
static uint64_t trim_acked(const nd_cmd *c, stream *s, const trim *t, const stream_refs *refs, uint64_t most)
{
    const uint64_t looks = t->by == TRIM_LENGTH && !t->about ? s->meta.length : most;
    const uint64_t first = nd_coll_count(&s->h) - s->meta.length;
    stream_run *runs;
    uint64_t gone = 0;
    const uint64_t n = stream_refs_find_acked(s, refs, looks, most, &runs);
    for (uint64_t i = 0; i < n; gone += runs[i++].n) {
        const uint64_t step = old_entry_predates_stream_trims(c->level) ? 1 : runs[i].n;
        for (uint64_t done = 0; done < runs[i].n; done += step)
            cmd_remove_range(&s->h, first + runs[i].from - gone, step);
    }
    free(runs);
    s->meta.length -= gone;
    return gone;
}

static uint64_t trim_by_rule(const nd_cmd *c, stream *s, const trim *t, uint64_t most)
{
    stream_refs refs;
    stream_refs_begin(s, &refs, t->refs);
    const uint64_t gone = t->refs == REFS_ACKED ? trim_acked(c, s, t, &refs, most) : trim_with_refs(s, &refs, most);
    stream_refs_end(&refs);
    if (gone)
        stream_save_meta(s);
    return gone;
}

/* Removes the oldest entries, and returns their number. */
static uint64_t trim_stream(const nd_cmd *c, stream *s, const trim *t)
{
    if (!t->by || s->meta.length == 0 || (t->by == TRIM_LENGTH && s->meta.length <= t->length))
        return 0;
    uint64_t first = nd_coll_count(&s->h) - s->meta.length;
    uint64_t gone = t->by == TRIM_LENGTH ? s->meta.length - t->length : stream_rank_from_id(s, t->from) - first;
    if (t->about)
        gone = approximate_trim_count(s, t, gone);
    if (gone == 0)
        return 0;
    if (t->refs > REFS_KEEP)
        return trim_by_rule(c, s, t, gone);
    cmd_remove_range(&s->h, first, gone);
    s->meta.length -= gone;
    stream_save_meta(s);
    return gone;
}

static void cmd_xtrim(nd_cmd *c)
{
    trim t = {0};
    stream s;
    for (uint32_t i = 2; i < c->argc && !cmd_stopped(c); i++) {
        const bool more = i + 1 < c->argc;
        if (more && (cmd_is_word(cmd_arg(c, i), "maxlen") || cmd_is_word(cmd_arg(c, i), "minid"))) {
            i = parse_threshold(c, i, &t);
        } else if (more && cmd_is_word(cmd_arg(c, i), "limit")) {
            t.limit = parse_limit(c, ++i);
            t.limited = true;
        } else if (!t.refs && stream_refs_parse_rule(cmd_arg(c, i))) {
            t.refs = stream_refs_parse_rule(cmd_arg(c, i));
        } else {
            cmd_error(c, ERR_SYNTAX);
        }
    }
    if (!t.by && !t.limit)
        cmd_error(c, "ERR syntax error, XTRIM must be called with a trimming strategy");
    check_trim_options(c, &t);
    stream_open(c, 1, &s);
    cmd_reply_int(c, cmd_stopped(c) || !s.h.exists ? 0 : (int64_t)trim_stream(c, &s, &t));
}

/* ---- XADD ---- */

typedef struct xadd_args {
    trim trim;
    bool makes; /* create the stream if it is missing */
    bool star;  /* the server generates the whole id */
    stream_id id;
    stream_id_form form;
    uint32_t pairs; /* index of the first field name */
} xadd_args;

static xadd_args parse_xadd_args(nd_cmd *c)
{
    xadd_args a = {.makes = true, .form = STREAM_ID_WHOLE};
    uint32_t i = 2;
    for (; i < c->argc && !cmd_stopped(c); i++) {
        const nd_arg *arg = cmd_arg(c, i);
        const bool more = i + 1 < c->argc;
        a.star = arg->len == 1 && arg->ptr[0] == '*';
        if (a.star)
            break;
        if (more && (cmd_is_word(arg, "maxlen") || cmd_is_word(arg, "minid"))) {
            i = parse_threshold(c, i, &a.trim);
        } else if (more && cmd_is_word(arg, "limit")) {
            a.trim.limit = parse_limit(c, ++i);
            a.trim.limited = true;
        } else if (cmd_is_word(arg, "nomkstream")) {
            a.makes = false;
        } else if (!a.trim.refs && stream_refs_parse_rule(arg)) {
            a.trim.refs = stream_refs_parse_rule(arg);
        } else if (stream_id_parse(arg, 0, &a.id, &a.form)) {
            break;
        } else {
            cmd_error(c, ERR_STREAM_ID);
        }
    }
    check_trim_options(c, &a.trim);
    a.pairs = i + 1;
    if (!cmd_stopped(c) && (c->argc < i + 3 || (c->argc - i - 1) % 2))
        cmd_wrong_arity(c, "xadd");
    if (!a.star && a.form != STREAM_ID_STAR && stream_id_is_zero(a.id))
        cmd_error(c, "ERR The ID specified in XADD must be greater than 0-0");
    return a;
}

/* Chooses the new entry's id, which must exceed all earlier ones. */
static stream_id choose_id(nd_cmd *c, const stream *s, const xadd_args *a)
{
    const stream_id last = s->meta.last;
    stream_id id = a->id;
    if (last.ms == UINT64_MAX && last.seq == UINT64_MAX)
        cmd_error(c, "ERR The stream has exhausted the last possible ID, unable to add more items");
    if (a->star) {
        id = (stream_id){(uint64_t)c->now_ms, 0};
        if (id.ms <= last.ms) {
            id = last;
            stream_id_next(&id);
        }
    } else if (a->form == STREAM_ID_STAR && id.ms == last.ms && last.seq != UINT64_MAX) {
        id.seq = last.seq + 1;
    }
    if (stream_id_compare(id, last) <= 0)
        cmd_error(c, "ERR The ID specified in XADD is equal or smaller than the target stream top item");
    return id;
}

static void cmd_xadd(nd_cmd *c)
{
    stream s;
    xadd_args a = parse_xadd_args(c);
    stream_open(c, 1, &s);
    if (cmd_stopped(c))
        return;
    if (!s.h.exists && !a.makes) {
        cmd_reply_nil(c);
        return;
    }
    stream_id id = choose_id(c, &s, &a);
    if (cmd_stopped(c))
        return;
    stream_append(&s, id, cmd_arg(c, a.pairs), (c->argc - a.pairs) / 2);
    trim_stream(c, &s, &a.trim);
    stream_reply_id(c, id);
}

/* ---- ranges ---- */

static void xrange_command(nd_cmd *c, bool back)
{
    stream s;
    stream_id lo = stream_arg_bound(c, back ? 3 : 2, false), hi = stream_arg_bound(c, back ? 2 : 3, true);
    int64_t count = INT64_MAX;
    for (uint32_t i = 4; i < c->argc && !cmd_stopped(c); i += 2) {
        if (i + 1 < c->argc && cmd_is_word(cmd_arg(c, i), "count"))
            count = cmd_arg_int(c, i + 1);
        else
            cmd_error(c, ERR_SYNTAX);
    }
    stream_open(c, 1, &s);
    if (cmd_stopped(c))
        return;
    if (s.h.exists && count <= 0) {
        nd_reply_nil_array(c->reply);
        return;
    }
    uint64_t from = 0, end = 0;
    if (s.meta.length && stream_id_compare(lo, hi) <= 0) {
        from = stream_rank_from_id(&s, lo);
        end = stream_id_next(&hi) ? stream_rank_from_id(&s, hi) : nd_coll_count(&s.h);
    }
    uint64_t n = end - from < (uint64_t)count ? end - from : (uint64_t)count;
    stream_reply_entries(c, &s, back && n ? end - 1 : from, n, back);
}

static void cmd_xrange(nd_cmd *c) { xrange_command(c, false); }

static void cmd_xrevrange(nd_cmd *c) { xrange_command(c, true); }

/* ---- the rest ---- */

static void cmd_xlen(nd_cmd *c)
{
    stream s;
    stream_open(c, 1, &s);
    cmd_reply_int(c, (int64_t)s.meta.length);
}

static void cmd_xdel(nd_cmd *c)
{
    stream s;
    int64_t gone = 0;
    stream_open(c, 1, &s);
    for (uint32_t i = 2; i < c->argc && s.h.exists; i++)
        (void)stream_arg_id(c, i, 0);
    for (uint32_t i = 2; i < c->argc && !cmd_stopped(c) && s.h.exists; i++) {
        const uint64_t before = s.meta.length;
        stream_drop_entry(&s, stream_arg_id(c, i, 0));
        gone += before != s.meta.length;
    }
    if (gone)
        stream_save_meta(&s);
    cmd_reply_int(c, gone);
}

/* XSETID key id [ENTRIESADDED n] [MAXDELETEDID id] */
static void cmd_xsetid(nd_cmd *c)
{
    stream s;
    stream_id last = stream_arg_id(c, 2, 0), deleted = {0, 0}, greatest;
    int64_t added = -1;
    for (uint32_t i = 3; i < c->argc && !cmd_stopped(c); i += 2) {
        if (i + 1 < c->argc && cmd_is_word(cmd_arg(c, i), "entriesadded")) {
            added = cmd_arg_int(c, i + 1);
            if (added < 0)
                cmd_error(c, "ERR entries_added must be positive");
        } else if (i + 1 < c->argc && cmd_is_word(cmd_arg(c, i), "maxdeletedid")) {
            deleted = stream_arg_id(c, i + 1, 0);
            if (stream_id_compare(last, deleted) < 0)
                cmd_error(c, "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id");
        } else {
            cmd_error(c, ERR_SYNTAX);
        }
    }
    stream_open(c, 1, &s);
    if (!cmd_stopped(c) && !s.h.exists)
        cmd_error(c, ERR_NO_KEY);
    if (cmd_stopped(c))
        return;
    if (stream_last_entry(&s, &greatest) && stream_id_compare(last, greatest) < 0)
        cmd_error(c, "ERR The ID specified in XSETID is smaller than the target stream top item");
    if (s.meta.length && added >= 0 && (uint64_t)added < s.meta.length)
        cmd_error(c, "ERR The entries_added specified in XSETID is smaller than the target stream length");
    if (cmd_stopped(c))
        return;
    s.meta.last = last;
    if (added >= 0)
        s.meta.added = (uint64_t)added;
    if (!stream_id_is_zero(deleted))
        s.meta.deleted = deleted;
    stream_save_meta(&s);
    cmd_reply_ok(c);
}

const nd_cmd_reg nd_cmds_stream[] = {{"xadd", cmd_xadd},           {"xlen", cmd_xlen}, {"xrange", cmd_xrange},
                                     {"xrevrange", cmd_xrevrange}, {"xdel", cmd_xdel}, {"xtrim", cmd_xtrim},
                                     {"xsetid", cmd_xsetid},       {NULL, NULL}};
