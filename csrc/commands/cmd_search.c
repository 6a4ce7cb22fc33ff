/* cmd_search.c: the internal command that loads the documents of a search result. */
#include "commands/hash.h"
#include "commands/json/document.h"

static void reply_hash(nd_cmd *c)
{
    nd_coll h;
    nd_place p;
    nd_walker w;
    nd_elem elem;
    cmd_open_coll(c, 1, ND_TYPE_HASH, &h);
    const uint64_t count = hash_count(&h, c->now_ms);
    const size_t at = c->reply->len;
    cmd_reply_array(c, c->argc > 2 ? c->argc - 2 : 2 * count);
    for (uint32_t i = 2; i < c->argc && cmd_reply_fits(c, at); i++) {
        if (hash_find(c, &h, cmd_arg(c, i), &p, NULL))
            cmd_reply_bulk(c, &p.elem.val);
        else
            cmd_reply_nil(c);
    }
    if (c->argc > 2 || cmd_stopped(c))
        return;
    nd_walker_begin(&w, &h, ND_TREE_MAIN, 0, nd_coll_count(&h), false);
    while (cmd_reply_fits(c, at) && nd_walker_next(&w, &elem)) {
        if (!hash_field_is_live(&h, c->now_ms, &elem))
            continue;
        cmd_reply_bulk(c, &elem.key);
        cmd_reply_bulk(c, &elem.val);
    }
    nd_walker_end(&w);
}

static void reply_printed(nd_cmd *c, json_bytes *text)
{
    if (text->full)
        cmd_refuse(c, ERR_LONG_ANSWER);
    else
        cmd_reply_bulk(c, &(nd_arg){text->p, (uint32_t)text->len});
    json_free(text);
}

/* Replies with a string as it is, and with any other value as JSON text. */
static void reply_value(nd_cmd *c, const uint8_t *value)
{
    json_bytes out = {.max = c->max_reply_size};
    if (json_is_string(value)) {
        const nd_arg text = json_get_string(value);
        cmd_reply_bulk(c, &text);
        return;
    }
    json_print(value, &out, &(json_style){0}, 0);
    reply_printed(c, &out);
}

/* Replies with the text of a JSON array of all values that the path has found. */
static void reply_all_values(nd_cmd *c, const document *d)
{
    json_bytes out = {.max = c->max_reply_size};
    for (uint32_t i = 0; i < d->found.n && !out.full; i++) {
        json_add_raw_bytes(&out, i ? "," : "[", 1);
        json_print(d->p + d->found.at[i], &out, &(json_style){0}, 0);
    }
    json_add_raw_bytes(&out, "]", 1);
    reply_printed(c, &out);
}

/* Replies with the first value that each path leads to, or with all if a zero byte precedes the path. */
static void reply_json(nd_cmd *c)
{
    static const nd_arg root = {(const uint8_t *)"$", 1};
    const size_t at = c->reply->len;
    document d = document_open(c, 1, c->argc);
    cmd_reply_array(c, c->argc > 2 ? c->argc - 2 : 2);
    if (c->argc == 2) {
        cmd_reply_bulk(c, &root);
        if (!cmd_stopped(c))
            reply_value(c, d.p);
    }
    for (uint32_t i = 2; i < c->argc && cmd_reply_fits(c, at); i++) {
        const nd_arg *name = cmd_arg(c, i);
        const bool wants_all = name->len > 0 && name->ptr[0] == 0;
        document_eval_path(&d, &(nd_arg){name->ptr + wants_all, name->len - wants_all});
        if (!cmd_stopped(c) && d.found.n && wants_all)
            reply_all_values(c, &d);
        else if (!cmd_stopped(c) && d.found.n && d.p[d.found.at[0]] != JSON_NULL)
            reply_value(c, d.p + d.found.at[0]);
        else
            cmd_reply_nil(c);
    }
    document_free(&d);
}

/* nd.document key [field or path ...]: replies with all fields and values, or only the named values, or nil for a
 * missing document. */
static void cmd_nd_document(nd_cmd *c)
{
    nd_row row;
    const int found = cmd_lookup_no_touch(c, &c->argv[1], &row);
    if (found == 1 && (row.type == ND_TYPE_HASH || row.type == ND_TYPE_TIMED))
        reply_hash(c);
    else if (found == 1 && row.type == ND_TYPE_JSON)
        reply_json(c);
    else
        cmd_reply_nil(c);
}

const nd_cmd_reg nd_cmds_search[] = {{"nd_document", cmd_nd_document}, {NULL, NULL}};
