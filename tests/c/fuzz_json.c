/* Any text, path and value: what is read is written and read again as the same bytes, and a change leaves a whole document. The input
 * is a document, a path and another value, with zero bytes between them. */
/* Proves: U3 */
#include "../../csrc/json/edit.h"
#include "../../csrc/json/patch.h"
#include "../../csrc/json/path.h"

static json_bytes read_text(const nd_arg *text)
{
    char error[JSON_ERROR_CHARS];
    json_bytes value = {0};
    if (json_parse(text, &value, error))
        return value;
    ND_ASSERT(strlen(error) > 0);
    json_free(&value);
    return (json_bytes){0};
}

static void reads_back_the_same(const json_bytes *value)
{
    const json_style style = {0};
    json_bytes text = {0};
    ND_ASSERT(value->len == json_size(value->p));
    ND_ASSERT(json_is_valid(value->p, value->len));
    json_print(value->p, &text, &style, 0);
    json_bytes again = read_text(&(nd_arg){text.p, (uint32_t)text.len});
    ND_ASSERT(again.len == value->len && memcmp(again.p, value->p, value->len) == 0);
    json_free(&again);
    json_free(&text);
}

static void make_all(json_edits *e, const json_bytes *doc)
{
    char error[JSON_ERROR_CHARS];
    json_bytes made = {0};
    if (json_edits_normalize(e, doc->p, error) && json_edits_apply(e, doc->p, &made))
        reads_back_the_same(&made);
    json_free(&made);
    json_edits_free(e);
}

static void change(const json_bytes *doc, const json_bytes *value, const json_found *found)
{
    json_edits replaced = {0}, removed = {0}, appended = {0};
    json_add_raw_bytes(&replaced.bytes, value->p, value->len);
    json_add_raw_bytes(&appended.bytes, value->p, value->len);
    replaced.depth = appended.depth = json_depth(value->p);
    for (uint32_t i = 0; i < found->n; i++) {
        uint32_t at = found->at[i];
        json_edit_replace(&replaced, doc->p, at, 0);
        if (at)
            json_edit_remove(&removed, doc->p, at);
        if (doc->p[at] == JSON_ARRAY)
            json_edit_add(&appended,
                          (json_edit){.at = at + json_size(doc->p + at), .in = at, .add = (uint32_t)value->len});
    }
    make_all(&replaced, doc);
    make_all(&removed, doc);
    make_all(&appended, doc);
}

static nd_arg next_part(const uint8_t **p, const uint8_t *end)
{
    const uint8_t *from = *p, *stop = from < end ? memchr(from, 0, (size_t)(end - from)) : NULL;
    stop = stop ? stop : end;
    *p = stop < end ? stop + 1 : end;
    return (nd_arg){from, (uint32_t)(stop - from)};
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const uint8_t *p = data, *end = data + size;
    char error[JSON_ERROR_CHARS];
    nd_arg text = next_part(&p, end), way = next_part(&p, end), other = next_part(&p, end);
    (void)json_is_valid(data, size);
    json_bytes doc = read_text(&text), value = read_text(&other), merged = {0};
    json_path *path = json_path_new(&way, error);
    json_found found = {0};
    if (doc.p)
        reads_back_the_same(&doc);
    if (doc.p && path && json_find(path, doc.p, &found) && value.p)
        change(&doc, &value, &found);
    if (doc.p && value.p) {
        json_merge(doc.p, value.p, &merged);
        if (json_depth(merged.p) <= JSON_DEPTH_MAX)
            reads_back_the_same(&merged);
    }
    json_found_free(&found);
    json_path_free(path);
    json_free(&merged);
    json_free(&value);
    json_free(&doc);
    return 0;
}
