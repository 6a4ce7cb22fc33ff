/* cmd_json.c: JSON documents as a whole and values of any kind in them. Replies and error texts are those of RedisJSON 2. */
#include "commands/json/document.h"
#include "json/patch.h"

typedef enum condition { ALWAYS, IF_NEW, IF_THERE } condition;

/* ---- reading ---- */

static void print_name(const nd_arg *name, json_bytes *out, const json_style *style)
{
    json_bytes value = {0};
    json_add_string(&value, name);
    json_print(value.p, out, style, 0);
    json_add_raw_bytes(out, ":", 1);
    json_add_raw_bytes(out, style->space.ptr, style->space.len);
    json_free(&value);
}

static void print_newline(json_bytes *out, const json_style *style, uint32_t depth)
{
    json_add_raw_bytes(out, style->newline.ptr, style->newline.len);
    for (uint32_t i = 0; i < depth; i++)
        json_add_raw_bytes(out, style->indent.ptr, style->indent.len);
}

/* Prints the path's matches as an array, or only the first for a legacy path. Returns false if there is none. */
static bool print_matches(const document *d, bool as_array, json_bytes *out, const json_style *style, uint32_t depth)
{
    if (!as_array) {
        if (d->found.n)
            json_print(d->p + d->found.at[0], out, style, depth);
        return d->found.n != 0;
    }
    json_add_raw_bytes(out, "[", 1);
    for (uint32_t i = 0; i < d->found.n && !out->full; i++) {
        if (i)
            json_add_raw_bytes(out, ",", 1);
        print_newline(out, style, depth + 1);
        json_print(d->p + d->found.at[i], out, style, depth + 1);
    }
    if (d->found.n)
        print_newline(out, style, depth);
    json_add_raw_bytes(out, "]", 1);
    return true;
}

static void reply_text(nd_cmd *c, const json_bytes *text)
{
    if (text->full || text->len > c->max_reply_size)
        cmd_refuse(c, ERR_LONG_ANSWER);
    cmd_reply_bulk(c, &(nd_arg){text->p, (uint32_t)text->len});
}

/* Parses JSON.GET's options, and returns the index after them. */
static uint32_t parse_style(nd_cmd *c, json_style *style)
{
    uint32_t i = 2;
    for (; i < c->argc; i++) {
        nd_arg *where = cmd_is_word(&c->argv[i], "indent")    ? &style->indent
                        : cmd_is_word(&c->argv[i], "newline") ? &style->newline
                        : cmd_is_word(&c->argv[i], "space")   ? &style->space
                                                              : NULL;
        if (where && i + 1 < c->argc)
            *where = c->argv[++i];
        else if (!cmd_is_word(&c->argv[i], "noescape"))
            break;
    }
    if (style->indent.len > 1024 || style->newline.len > 1024 || style->space.len > 1024)
        cmd_refuse(c, "ERR INDENT, NEWLINE and SPACE have at most 1024 bytes here");
    return i;
}

/* Prints an object with one member per path. If any path begins with $, all results are arrays. */
static void print_paths(document *d, uint32_t first, json_bytes *out, const json_style *style)
{
    nd_cmd *c = d->c;
    bool arrays = false, begun = false;
    for (uint32_t i = first; i < c->argc; i++) {
        document_eval_path(d, &c->argv[i]);
        arrays |= !cmd_stopped(c) && !document_has_legacy_path(d);
    }
    json_add_raw_bytes(out, "{", 1);
    for (uint32_t i = first; i < c->argc && !cmd_stopped(c) && !out->full; i++) {
        bool again = false;
        for (uint32_t k = first; k < i && !again; k++)
            again = nd_bytes_equal(&c->argv[k], &c->argv[i]);
        if (again)
            continue;
        if (begun)
            json_add_raw_bytes(out, ",", 1);
        begun = true;
        document_eval_path(d, &c->argv[i]);
        print_newline(out, style, 1);
        print_name(&c->argv[i], out, style);
        if (!cmd_stopped(c) && !print_matches(d, arrays, out, style, 1))
            document_reply_no_path(d, "");
    }
    print_newline(out, style, 0);
    json_add_raw_bytes(out, "}", 1);
}

/* JSON.GET key [INDENT text] [NEWLINE text] [SPACE text] [path ...] */
static void cmd_json_get(nd_cmd *c)
{
    json_style style = {0};
    uint32_t first = parse_style(c, &style);
    document d = document_open(c, 1, first);
    json_bytes out = {.max = c->max_reply_size};
    if (c->argc - first > 256)
        cmd_refuse(c, "ERR JSON.GET takes at most 256 paths here");
    if (!cmd_stopped(c) && !d.p)
        cmd_reply_nil(c);
    else if (!cmd_stopped(c) && first + 1 < c->argc)
        print_paths(&d, first, &out, &style);
    else if (!cmd_stopped(c) && !print_matches(&d, !document_has_legacy_path(&d), &out, &style, 0))
        document_reply_no_path(&d, "");
    if (d.p)
        reply_text(c, &out);
    json_free(&out);
    document_free(&d);
}

/* Replies for one key of JSON.MGET, with nil if it is not a document or has no match. */
static void reply_mget_key(nd_cmd *c, uint32_t i)
{
    const json_style style = {0};
    nd_row row;
    int found = cmd_lookup_no_touch(c, &c->argv[i], &row);
    if (found < 1 || row.type != ND_TYPE_JSON) {
        cmd_reply_nil(c);
        return;
    }
    document d = document_open(c, i, c->argc - 1);
    json_bytes out = {.max = c->max_reply_size};
    if (!cmd_stopped(c) && print_matches(&d, !document_has_legacy_path(&d), &out, &style, 0))
        reply_text(c, &out);
    else
        cmd_reply_nil(c);
    json_free(&out);
    document_free(&d);
}

/* JSON.MGET key [key ...] path */
static void cmd_json_mget(nd_cmd *c)
{
    size_t at = c->reply->len, one = at;
    char error[JSON_ERROR_CHARS];
    json_path *path = json_path_new(cmd_arg(c, c->argc - 1), error); /* a bad path fails even if no key exists */
    if (!path)
        (cmd_arg(c, c->argc - 1)->len > JSON_PATH_BYTES_MAX ? cmd_refuse : cmd_error)(c, error);
    json_path_free(path);
    cmd_reply_array(c, c->argc - 2);
    for (uint32_t i = 1; i + 1 < c->argc && !cmd_stopped(c) && cmd_reply_fits(c, at); i++) {
        one = c->reply->len;
        reply_mget_key(c, i);
    }
    if (c->stopped && c->reply->len > one) { /* an error replaces the replies for the earlier keys */
        memmove(c->reply->buf + at, c->reply->buf + one, c->reply->len - one);
        c->reply->len -= one - at;
    }
}

/* JSON.TYPE key [path] */
static void cmd_json_type(nd_cmd *c)
{
    document d = document_open(c, 1, 2);
    bool old = !cmd_stopped(c) && document_has_legacy_path(&d);
    if (c->reply->resp == 3)
        cmd_reply_array(c, 1);
    if (!cmd_stopped(c) && (!d.p || (old && d.found.n == 0))) {
        cmd_reply_nil(c);
    } else {
        if (!old)
            cmd_reply_array(c, d.found.n);
        for (uint32_t i = 0; i < d.found.n && (i == 0 || !old) && !cmd_stopped(c); i++) {
            const char *name = json_type_name(d.p + d.found.at[i]);
            cmd_reply_bulk(c, &(nd_arg){(const uint8_t *)name, (uint32_t)strlen(name)});
        }
    }
    document_free(&d);
}

/* Replies for JSON.RESP. An array or object becomes an array whose first element is its opening bracket. */
static void reply_value(nd_cmd *c, const uint8_t *v)
{
    if (json_is_container(v)) {
        const uint8_t *end = v + json_size(v);
        uint32_t n = json_count_children(v);
        cmd_reply_array(c, 1 + (uint64_t)n * (*v == JSON_OBJECT ? 2 : 1));
        nd_reply_simple(c->reply, *v == JSON_OBJECT ? "{" : "[");
        for (const uint8_t *p = v + JSON_HEAD; p < end; p += json_size(p))
            reply_value(c, p);
    } else if (json_is_string(v)) {
        nd_arg text = json_get_string(v);
        cmd_reply_bulk(c, &text);
    } else if (json_is_number(v)) {
        json_number n = json_get_number(v);
        if (n.is == JSON_IS_INT)
            cmd_reply_int(c, n.i);
        else
            cmd_reply_double(c, n.d);
    } else if (*v == JSON_NULL) {
        cmd_reply_nil(c);
    } else {
        nd_reply_simple(c->reply, *v == JSON_TRUE ? "true" : "false");
    }
}

/* JSON.RESP key [path] */
static void cmd_json_resp(nd_cmd *c)
{
    document d = document_open(c, 1, 2);
    size_t at = c->reply->len;
    if (!cmd_stopped(c) && !d.p)
        cmd_reply_nil(c);
    else if (!cmd_stopped(c) && document_has_legacy_path(&d) && d.found.n == 0)
        document_reply_no_path(&d, "");
    else if (!cmd_stopped(c) && document_has_legacy_path(&d))
        reply_value(c, d.p + d.found.at[0]);
    else
        cmd_reply_array(c, d.found.n);
    for (uint32_t i = 0;
         d.p && !cmd_stopped(c) && !document_has_legacy_path(&d) && i < d.found.n && cmd_reply_fits(c, at); i++)
        reply_value(c, d.p + d.found.at[i]);
    if (!cmd_stopped(c))
        cmd_reply_fits(c, at);
    document_free(&d);
}

/* JSON.DEBUG MEMORY key [path]: replies with the size of each match in bytes. */
static void cmd_json_debug_memory(nd_cmd *c)
{
    document d = document_open(c, 2, 3);
    int64_t *sizes = malloc((d.found.n + 1) * sizeof *sizes);
    ND_ASSERT(sizes);
    for (uint32_t i = 0; i < d.found.n && !cmd_stopped(c); i++)
        sizes[i] = json_size(d.p + d.found.at[i]);
    if (!cmd_stopped(c) && !d.p && document_has_legacy_path(&d))
        cmd_reply_int(c, 0);
    else
        document_reply(&d, sizes, false, "");
    free(sizes);
    document_free(&d);
}

static void cmd_json_debug_help(nd_cmd *c)
{
    nd_reply_array(c->reply, 2);
    nd_reply_simple(c->reply, "MEMORY <key> [path] - reports memory usage");
    nd_reply_simple(c->reply, "HELP                - this message");
}

/* ---- changing ---- */

/* Adds a new member to an existing object. Returns false if the path matches no such object. */
static bool add_member(document *d, uint32_t value)
{
    nd_arg name;
    uint32_t in, end;
    json_new what = json_find_parent(d->path, d->p, &name, &in);
    if (what == JSON_NEW_NO)
        cmd_error(d->c, "ERR wrong static path");
    if (what == JSON_NEW_INDEX && in != UINT32_MAX && d->p[in] == JSON_ARRAY)
        cmd_error(d->c, "ERR index out of bounds");
    if (what != JSON_NEW_MEMBER || in == UINT32_MAX || d->p[in] != JSON_OBJECT || cmd_stopped(d->c))
        return false;
    json_bytes *b = &d->edits.bytes;
    uint32_t from = (uint32_t)b->len, size = json_size(b->p + value);
    json_add_string(b, &name);
    json_reserve(b, size);
    json_add_raw_bytes(b, b->p + value, size);
    end = in + json_size(d->p + in);
    json_edit_add(&d->edits, (json_edit){.at = end, .in = in, .from = from, .add = (uint32_t)b->len - from});
    return true;
}

/* Sets the value, and returns whether the condition and the path allowed it. With `dry`, only checks. */
static bool set_at_path(document *d, const nd_arg *text, condition when, bool dry)
{
    nd_cmd *c = d->c;
    uint32_t value = document_parse_value(d, text);
    if (cmd_stopped(c))
        return false;
    bool there = d->p && d->found.n;
    if (!d->p && !json_path_is_root(d->path))
        cmd_error(c, ERR_NOT_ROOT);
    if ((when == IF_NEW && there) || (when == IF_THERE && !there) || cmd_stopped(c))
        return false;
    if (!d->p) {
        if (!dry)
            document_replace(d, value);
        return !cmd_stopped(c);
    }
    for (uint32_t i = 0; i < d->found.n; i++)
        json_edit_replace(&d->edits, d->p, d->found.at[i], value);
    if (!there && !add_member(d, value))
        return false;
    if (!dry)
        document_apply_edits(d);
    return !cmd_stopped(c);
}

/* JSON.SET key path value [NX | XX] */
static void cmd_json_set(nd_cmd *c)
{
    condition when = ALWAYS;
    for (uint32_t i = 4; i < c->argc; i++) {
        condition word = cmd_is_word(cmd_arg(c, i), "nx")   ? IF_NEW
                         : cmd_is_word(cmd_arg(c, i), "xx") ? IF_THERE
                                                            : ALWAYS;
        if (word == ALWAYS || when != ALWAYS)
            cmd_error(c, ERR_SYNTAX);
        when = word;
    }
    document d = document_open(c, 1, 2);
    if (set_at_path(&d, cmd_arg(c, 3), when, false))
        cmd_reply_ok(c);
    else
        cmd_reply_nil(c);
    document_free(&d);
}

/* JSON.MSET key path value [key path value ...]: sets all values or none. */
static void cmd_json_mset(nd_cmd *c)
{
    if (c->argc % 3 != 1)
        cmd_wrong_arity(c, "json.mset");
    for (uint32_t dry = 0; dry < 2 && !cmd_stopped(c); dry++)
        for (uint32_t i = 1; i + 2 < c->argc && !cmd_stopped(c); i += 3) {
            document d = document_open(c, i, i + 1);
            set_at_path(&d, cmd_arg(c, i + 2), ALWAYS, dry == 0);
            document_free(&d);
        }
    cmd_reply_ok(c);
}

/* Merges the patch with the target value, if there is one. Returns the result's offset in the edits' bytes. */
static uint32_t merge_patch(document *d, const uint8_t *target, uint32_t patch)
{
    json_bytes made = {0}, *b = &d->edits.bytes;
    uint32_t from = (uint32_t)b->len;
    json_merge(target, b->p + patch, &made);
    json_add_raw_bytes(b, made.p, made.len);
    uint32_t depth = json_depth(made.p);
    d->edits.depth = depth > d->edits.depth ? depth : d->edits.depth;
    json_free(&made);
    return from;
}

/* JSON.MERGE key path value */
static void cmd_json_merge(nd_cmd *c)
{
    document d = document_open(c, 1, 2);
    uint32_t patch = document_parse_value(&d, cmd_arg(c, 3));
    bool done = true;
    if (!cmd_stopped(c) && !d.p && !json_path_is_root(d.path))
        cmd_error(c, ERR_NOT_ROOT);
    else if (!cmd_stopped(c) && !d.p)
        document_replace(&d, merge_patch(&d, NULL, patch));
    else if (!cmd_stopped(c) && d.found.n == 0)
        done = add_member(&d, merge_patch(&d, NULL, patch));
    for (uint32_t i = 0; i < d.found.n && document_check_size_limit(&d); i++) {
        uint32_t at = d.found.at[i];
        if (at && d.edits.bytes.p[patch] == JSON_NULL)
            json_edit_remove(&d.edits, d.p, at);
        else
            json_edit_replace(&d.edits, d.p, at, merge_patch(&d, d.p + at, patch));
    }
    if (d.p && done)
        document_apply_edits(&d);
    document_free(&d);
    if (done)
        cmd_reply_ok(c);
    else
        cmd_reply_nil(c);
}

/* JSON.DEL key [path] */
static void cmd_json_del(nd_cmd *c)
{
    document d = document_open(c, 1, 2);
    int64_t gone = 0;
    if (!cmd_stopped(c) && d.p && json_path_is_root(d.path)) {
        gone = cmd_del(c, d.key) == 1;
    } else if (!cmd_stopped(c) && d.p) {
        for (uint32_t i = 0; i < d.found.n; i++)
            json_edit_remove(&d.edits, d.p, d.found.at[i]);
        document_apply_edits(&d);
        gone = d.edits.n;
    }
    document_free(&d);
    cmd_reply_int(c, gone);
}

/* JSON.CLEAR key [path]: arrays and objects become empty, numbers 0. */
static void cmd_json_clear(nd_cmd *c)
{
    static const uint8_t zero[] = {JSON_INT8, 0};
    document d = document_open(c, 1, 2);
    if (!cmd_stopped(c) && !d.p)
        cmd_error(c, ERR_NO_DOCUMENT);
    for (uint32_t i = 0; i < d.found.n && !cmd_stopped(c); i++) {
        const uint8_t *v = d.p + d.found.at[i];
        uint32_t from = (uint32_t)d.edits.bytes.len;
        if (json_is_container(v) && json_size(v) > JSON_HEAD)
            json_end_container(&d.edits.bytes, json_begin_container(&d.edits.bytes, *v));
        else if (json_is_number(v) && json_get_number(v).d != 0)
            json_add_raw_bytes(&d.edits.bytes, zero, sizeof zero);
        else
            continue;
        json_edit_replace(&d.edits, d.p, d.found.at[i], from);
    }
    if (!cmd_stopped(c) && d.p)
        document_apply_edits(&d);
    cmd_reply_int(c, d.edits.n);
    document_free(&d);
}

const nd_cmd_reg nd_cmds_json[] = {
    {"json_get", cmd_json_get},
    {"json_mget", cmd_json_mget},
    {"json_type", cmd_json_type},
    {"json_resp", cmd_json_resp},
    {"json_debug_memory", cmd_json_debug_memory},
    {"json_debug_help", cmd_json_debug_help},
    {"json_set", cmd_json_set},
    {"json_mset", cmd_json_mset},
    {"json_merge", cmd_json_merge},
    {"json_del", cmd_json_del},
    {"json_clear", cmd_json_clear},
    {NULL, NULL},
};
