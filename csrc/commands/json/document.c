/* document.c: see document.h. */
#include "commands/json/document.h"

#include "commands/old_entries.h"

static void load_document_row(document *d)
{
    nd_cmd *c = d->c;
    nd_row row;
    int found = nd_store_find(c->store, c->vshard, ND_TYPE_JSON, d->key, &d->spot, &row);
    if (found < 0)
        cmd_record_store_error(c, found);
    if (found < 1 || (row.expire_ms && row.expire_ms <= c->now_ms))
        return;
    if (row.type != ND_TYPE_JSON) {
        cmd_error(c, "ERR Existing key has wrong Redis type");
        return;
    }
    d->p = row.val;
    d->expire_ms = row.expire_ms;
}

void document_eval_path(document *d, const nd_arg *path)
{
    char error[JSON_ERROR_CHARS];
    if (cmd_stopped(d->c))
        return;
    json_path_free(d->path);
    d->text = *path;
    d->path = json_path_new(path, error);
    const bool is_old = d->found.compares_bytes = old_entry_has_loose_filters(d->c->level);
    if (!d->path)
        (path->len > JSON_PATH_BYTES_MAX ? cmd_refuse : cmd_error)(d->c, error);
    else if (d->p && !json_find(d->path, d->p, &d->found))
        cmd_refuse(d->c, "ERR this path looks at too many values: name more of the way to them");
    else if (d->p && d->found.is_doubtful && !is_old)
        cmd_refuse(d->c, "ERR this pattern is too large, or has \\p, an unsupported flag, or (?i) beyond ASCII");
}

document document_open(nd_cmd *c, uint32_t key, uint32_t path)
{
    static const nd_arg root = {(const uint8_t *)".", 1};
    document d = {.c = c, .key = &c->argv[key]};
    if (!cmd_stopped(c))
        load_document_row(&d);
    document_eval_path(&d, path < c->argc ? &c->argv[path] : &root);
    return d;
}

void document_free(document *d)
{
    json_path_free(d->path);
    json_found_free(&d->found);
    json_edits_free(&d->edits);
}

void document_reply_no_path(document *d, const char *or_else)
{
    char text[256];
    const uint8_t *p = d->text.ptr;
    uint32_t len = d->text.len;
    bool old = document_has_legacy_path(d);
    if (old && len == 1 && *p == '.')
        len = 0;
    snprintf(text, sizeof text, "ERR Path '%s%s%.*s' does not exist%s", old ? "$" : "",
             old && len && *p != '.' && *p != '[' ? "." : "", (int)(len < 160 ? len : 160), (const char *)p, or_else);
    cmd_error(d->c, text);
}

/* ---- changes ---- */

uint32_t document_parse_value(document *d, const nd_arg *text)
{
    char error[JSON_ERROR_CHARS];
    json_bytes *b = &d->edits.bytes;
    size_t from = b->len;
    if (cmd_stopped(d->c))
        return 0;
    if (!json_parse(text, b, error)) {
        (b->len > JSON_BYTES_MAX ? cmd_refuse : cmd_error)(d->c, error);
        return 0;
    }
    uint32_t depth = json_depth(b->p + from);
    d->edits.depth = depth > d->edits.depth ? depth : d->edits.depth;
    return (uint32_t)from;
}

bool document_check_size_limit(document *d)
{
    if (d->edits.bytes.len > 4ull * JSON_BYTES_MAX)
        cmd_refuse(d->c, ERR_LARGE_DOCUMENT);
    return !cmd_stopped(d->c);
}

static void store_document(document *d, const uint8_t *value)
{
    nd_cmd *c = d->c;
    uint32_t size = json_size(value);
    if (size > JSON_BYTES_MAX) {
        cmd_refuse(c, ERR_LARGE_DOCUMENT);
        return;
    }
    if (d->p && size == json_size(d->p) && memcmp(d->p, value, size) == 0) {
        cmd_note_empty_write(c);
        return;
    }
    int rc = nd_store_put(c->store, c->vshard, d->key, ND_TYPE_JSON, value, size, d->expire_ms);
    if (rc < 0)
        cmd_record_store_error(c, rc);
}

void document_replace(document *d, uint32_t from)
{
    if (!cmd_stopped(d->c))
        store_document(d, d->edits.bytes.p + from);
}

/* Applies a single edit in place, and updates the sizes of the enclosing arrays and objects. */
static void apply_in_place(document *d)
{
    nd_cmd *c = d->c;
    const json_edit *e = d->edits.v;
    const uint8_t *with = d->edits.bytes.p + e->from;
    uint32_t around[JSON_DEPTH_MAX], at, n = json_containers_around_edit(e, d->p, around, &at);
    uint32_t cut = e->cut + (e->at - at), change = e->add - cut;
    if (cut == e->add && memcmp(d->p + at, with, cut) == 0)
        return;
    if (n + d->edits.depth > JSON_DEPTH_MAX && e->add) {
        cmd_error(c, "ERR recursion limit exceeded");
        return;
    }
    uint8_t *p;
    uint32_t first = change && n > 1 ? around[1] : at; /* the root container's size is in the row's first bytes */
    int rc =
        nd_store_splice_and_edit_from(c->store, c->vshard, ND_TYPE_JSON, d->key, &d->spot, first, at, cut, e->add, &p);
    if (rc < 0) {
        cmd_record_store_error(c, rc);
        return;
    }
    if (e->add)
        memcpy(p + at, with, e->add);
    for (uint32_t i = 0; i < n; i++) {
        uint32_t size = json_read_u32(p + around[i] + 1) + change;
        memcpy(p + around[i] + 1, &size, 4);
    }
    nd_store_edit_end(c->store);
}

void document_apply_edits(document *d)
{
    char error[JSON_ERROR_CHARS];
    if (cmd_stopped(d->c))
        return;
    if (!json_edits_normalize(&d->edits, d->p, error)) {
        cmd_refuse(d->c, error);
        return;
    }
    if (d->edits.n == 1 && d->edits.v[0].cut && d->edits.v[0].at == 0) {
        store_document(d, d->edits.bytes.p + d->edits.v[0].from);
    } else if (d->edits.n == 1) {
        apply_in_place(d);
    } else if (d->edits.n) {
        json_bytes made = {0};
        if (json_edits_apply(&d->edits, d->p, &made))
            store_document(d, made.p);
        else
            cmd_error(d->c, "ERR recursion limit exceeded");
        json_free(&made);
    }
}

/* ---- replies ---- */

static void reply_number(nd_cmd *c, int64_t v)
{
    if (v == NO_ANSWER)
        cmd_reply_nil(c);
    else
        cmd_reply_int(c, v);
}

void document_reply(document *d, const int64_t *numbers, bool last, const char *or_else)
{
    nd_cmd *c = d->c;
    uint32_t n = d->found.n;
    if (cmd_stopped(c))
        return;
    if (!document_has_legacy_path(d)) {
        cmd_reply_array(c, n);
        for (uint32_t i = 0; i < n; i++)
            reply_number(c, numbers[i]);
        return;
    }
    uint32_t at = last ? n - 1 : 0;
    while (last && n && at > 0 && numbers[at] == NO_ANSWER)
        at--;
    if (n == 0 || numbers[at] == NO_ANSWER)
        document_reply_no_path(d, or_else);
    else
        cmd_reply_int(c, numbers[at]);
}
