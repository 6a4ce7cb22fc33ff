/* cmd_json_parts.c: numbers, strings, booleans, arrays and objects in JSON documents. Replies and error texts are those of
 * RedisJSON 2: a path that begins with $ gets an answer for each value that it leads to, an older one a single answer.
 */
#include "commands/json/document.h"

#include <math.h>

#define NOT_ARRAY " or not an array"
#define NOT_STRING " or not a string"

/* A command's state: the values that its path matches, and a result for each. */
typedef struct path_command {
    document d;
    int64_t *answers;
} path_command;

/* Starts a command that requires the document to exist. */
static path_command open_path_command(nd_cmd *c, uint32_t path)
{
    path_command j = {.d = document_open(c, 1, path)};
    if (!cmd_stopped(c) && !j.d.p)
        cmd_error(c, ERR_NO_DOCUMENT);
    j.answers = malloc((j.d.found.n + 1) * sizeof *j.answers);
    ND_ASSERT(j.answers);
    for (uint32_t i = 0; i < j.d.found.n; i++)
        j.answers[i] = NO_ANSWER;
    return j;
}

static void free_path_command(path_command *j)
{
    free(j->answers);
    document_free(&j->d);
}

static const uint8_t *nth_matched_value(const path_command *j, uint32_t i) { return j->d.p + j->d.found.at[i]; }

static bool can_process_match(path_command *j, uint32_t i)
{
    return i < j->d.found.n && document_check_size_limit(&j->d);
}

/* ---- lengths ---- */

/* Replies nil to a legacy path if the document is missing. Returns true if the command is finished. */
static bool reply_if_missing(nd_cmd *c, const document *d)
{
    bool nothing = !cmd_stopped(c) && !d->p && document_has_legacy_path(d);
    if (nothing)
        cmd_reply_nil(c);
    return nothing;
}

typedef int64_t measure_fn(const uint8_t *v);

static void reply_lengths(nd_cmd *c, measure_fn *measure, const char *or_else, bool no_path_is_nil)
{
    document d = document_open(c, 1, 2);
    int64_t *sizes = malloc((d.found.n + 1) * sizeof *sizes);
    ND_ASSERT(sizes);
    if (!reply_if_missing(c, &d) && !cmd_stopped(c) && !d.p)
        cmd_error(c, ERR_NO_DOCUMENT);
    for (uint32_t i = 0; i < d.found.n && !cmd_stopped(c); i++)
        sizes[i] = measure(d.p + d.found.at[i]);
    if (d.p && !cmd_stopped(c) && no_path_is_nil && document_has_legacy_path(&d) && d.found.n == 0)
        cmd_reply_nil(c);
    else if (d.p)
        document_reply(&d, sizes, false, or_else);
    free(sizes);
    document_free(&d);
}

static int64_t length_of_string(const uint8_t *v) { return json_is_string(v) ? json_get_string(v).len : NO_ANSWER; }
static int64_t length_of_array(const uint8_t *v) { return *v == JSON_ARRAY ? json_count_children(v) : NO_ANSWER; }
static int64_t length_of_object(const uint8_t *v) { return *v == JSON_OBJECT ? json_count_children(v) : NO_ANSWER; }

static void cmd_json_strlen(nd_cmd *c) { reply_lengths(c, length_of_string, NOT_STRING, false); }
static void cmd_json_arrlen(nd_cmd *c) { reply_lengths(c, length_of_array, NOT_ARRAY, false); }
static void cmd_json_objlen(nd_cmd *c) { reply_lengths(c, length_of_object, " or not an object", true); }

static void reply_member_names(nd_cmd *c, const uint8_t *v)
{
    const uint8_t *last = v + json_size(v);
    if (*v != JSON_OBJECT) {
        cmd_reply_nil(c);
        return;
    }
    cmd_reply_array(c, json_count_children(v));
    for (const uint8_t *p = v + JSON_HEAD; p < last; p += json_size(p)) {
        nd_arg name = json_get_string(p);
        cmd_reply_bulk(c, &name);
        p += json_size(p);
    }
}

/* JSON.OBJKEYS key [path] */
static void cmd_json_objkeys(nd_cmd *c)
{
    document d = document_open(c, 1, 2);
    size_t at = c->reply->len;
    if (!reply_if_missing(c, &d) && !cmd_stopped(c)) {
        if (!d.p)
            cmd_error(c, ERR_NO_DOCUMENT);
        else if (document_has_legacy_path(&d) && d.found.n == 0)
            cmd_reply_nil(c);
        else if (document_has_legacy_path(&d) && d.p[d.found.at[0]] != JSON_OBJECT)
            document_reply_no_path(&d, " or not an object");
        else if (document_has_legacy_path(&d))
            reply_member_names(c, d.p + d.found.at[0]);
        else
            cmd_reply_array(c, d.found.n);
        for (uint32_t i = 0; d.p && !document_has_legacy_path(&d) && i < d.found.n && cmd_reply_fits(c, at); i++)
            reply_member_names(c, d.p + d.found.at[i]);
    }
    document_free(&d);
}

/* ---- numbers ---- */

/* Replies with the resulting numbers: natively in RESP3, and as JSON text in RESP2. */
static void reply_numbers(nd_cmd *c, const void *what)
{
    const path_command *j = what;
    const document *d = &j->d;
    const json_style style = {0};
    json_bytes text = {0};
    uint32_t n = d->found.n, first = 0;
    bool old = document_has_legacy_path(d), native = c->reply->resp == 3;
    if (old) {
        for (first = n - 1; j->answers[first] == NO_ANSWER;)
            first--;
        n = first + 1;
    }
    if (native)
        cmd_reply_array(c, n - first);
    else if (!old)
        json_add_raw_bytes(&text, "[", 1);
    for (uint32_t i = first; i < n; i++) {
        static const uint8_t null = JSON_NULL;
        const uint8_t *v = j->answers[i] == NO_ANSWER ? &null : d->edits.bytes.p + j->answers[i];
        if (!native) {
            if (i > first)
                json_add_raw_bytes(&text, ",", 1);
            json_print(v, &text, &style, 0);
        } else if (*v == JSON_NULL) {
            cmd_reply_nil(c);
        } else if (json_get_number(v).is == JSON_IS_INT) {
            cmd_reply_int(c, json_get_number(v).i);
        } else {
            cmd_reply_double(c, json_get_number(v).d);
        }
    }
    if (!native && !old)
        json_add_raw_bytes(&text, "]", 1);
    if (!native)
        cmd_reply_bulk(c, &(nd_arg){text.p, (uint32_t)text.len});
    json_free(&text);
}

static void add_or_multiply(document *d, const json_number *a, const json_number *b, bool times)
{
    int64_t whole;
    bool fits = a->is == JSON_IS_INT && b->is == JSON_IS_INT &&
                !(times ? ckd_mul(&whole, a->i, b->i) : ckd_add(&whole, a->i, b->i));
    double v = times ? a->d * b->d : a->d + b->d;
    if (fits)
        json_add_int(&d->edits.bytes, whole);
    else if (isfinite(v))
        json_add_double(&d->edits.bytes, v);
    else
        cmd_error(d->c, "ERR result is not a number");
}

static void numincrby_or_nummultby(nd_cmd *c, bool times)
{
    path_command j = open_path_command(c, 2);
    document *d = &j.d;
    uint32_t operand = document_parse_value(d, cmd_arg(c, 3));
    bool any = false;
    if (!cmd_stopped(c) && !json_is_number(d->edits.bytes.p + operand))
        cmd_error(c, "ERR expected a number");
    json_number by = {0};
    if (!cmd_stopped(c))
        by = json_get_number(d->edits.bytes.p + operand);
    for (uint32_t i = 0; can_process_match(&j, i); i++) {
        if (!json_is_number(nth_matched_value(&j, i)))
            continue;
        json_number now = json_get_number(nth_matched_value(&j, i));
        j.answers[i] = (int64_t)d->edits.bytes.len;
        any = true;
        add_or_multiply(d, &now, &by, times);
        if (!cmd_stopped(c))
            json_edit_replace(&d->edits, d->p, d->found.at[i], (uint32_t)j.answers[i]);
    }
    if (!cmd_stopped(c) && document_has_legacy_path(d) && !any)
        document_reply_no_path(d, " or does not contains a number");
    document_apply_edits(d);
    if (!cmd_stopped(c))
        cmd_reply_per_protocol(c, reply_numbers, &j);
    free_path_command(&j);
}

static void cmd_json_numincrby(nd_cmd *c) { numincrby_or_nummultby(c, false); }
static void cmd_json_nummultby(nd_cmd *c) { numincrby_or_nummultby(c, true); }

/* ---- booleans ---- */

/* JSON.TOGGLE key path */
static void cmd_json_toggle(nd_cmd *c)
{
    path_command j = open_path_command(c, 2);
    document *d = &j.d;
    for (uint32_t i = 0; can_process_match(&j, i); i++) {
        if (!json_is_bool(nth_matched_value(&j, i)))
            continue;
        uint32_t from = (uint32_t)d->edits.bytes.len;
        j.answers[i] = *nth_matched_value(&j, i) == JSON_FALSE;
        json_add_raw_bytes(&d->edits.bytes, (uint8_t[]){j.answers[i] ? JSON_TRUE : JSON_FALSE}, 1);
        json_edit_replace(&d->edits, d->p, d->found.at[i], from);
    }
    document_apply_edits(d);
    if (!cmd_stopped(c) && document_has_legacy_path(d)) { /* a legacy path gets "true" or "false" */
        uint32_t i = d->found.n;
        while (i > 0 && j.answers[i - 1] == NO_ANSWER)
            i--;
        if (i == 0)
            document_reply_no_path(d, " or not a bool");
        else if (j.answers[i - 1])
            cmd_reply_bulk(c, &(nd_arg){(const uint8_t *)"true", 4});
        else
            cmd_reply_bulk(c, &(nd_arg){(const uint8_t *)"false", 5});
    } else {
        document_reply(d, j.answers, true, "");
    }
    free_path_command(&j);
}

/* ---- strings ---- */

/* JSON.STRAPPEND key [path] value */
static void cmd_json_strappend(nd_cmd *c)
{
    path_command j = open_path_command(c, c->argc > 3 ? 2 : c->argc);
    document *d = &j.d;
    json_bytes *b = &d->edits.bytes;
    uint32_t more = document_parse_value(d, cmd_arg(c, c->argc > 3 ? 3 : 2));
    if (c->argc > 4)
        cmd_wrong_arity(c, "json.strappend");
    if (!cmd_stopped(c) && !json_is_string(b->p + more))
        cmd_error(c, "ERR expected a string as the value");
    for (uint32_t i = 0; can_process_match(&j, i); i++) {
        if (!json_is_string(nth_matched_value(&j, i)))
            continue;
        nd_arg text = json_get_string(nth_matched_value(&j, i)), tail = json_get_string(b->p + more);
        uint32_t from = (uint32_t)b->len;
        uint8_t *joined = malloc((size_t)text.len + tail.len + 1);
        ND_ASSERT(joined);
        memcpy(joined, text.ptr, text.len);
        memcpy(joined + text.len, tail.ptr, tail.len);
        j.answers[i] = (int64_t)text.len + tail.len;
        json_add_string(b, &(nd_arg){joined, text.len + tail.len});
        free(joined);
        json_edit_replace(&d->edits, d->p, d->found.at[i], from);
    }
    document_apply_edits(d);
    document_reply(d, j.answers, true, NOT_STRING);
    free_path_command(&j);
}

/* ---- arrays ---- */

/* Returns the offset of the array's element `index`, or of the array's end. */
static uint32_t element_offset(const document *d, uint32_t array, int64_t index)
{
    uint32_t at = array + JSON_HEAD, last = array + json_size(d->p + array);
    for (; at < last && index > 0; index--)
        at += json_size(d->p + at);
    return at;
}

/* Parses the values from argv[first] on, and concatenates them in the edits' bytes. */
static json_edit parse_values(document *d, uint32_t first)
{
    json_edit e = {.from = (uint32_t)d->edits.bytes.len};
    for (uint32_t i = first; i < d->c->argc && document_check_size_limit(d); i++)
        document_parse_value(d, cmd_arg(d->c, i));
    e.add = (uint32_t)d->edits.bytes.len - e.from;
    return e;
}

/* JSON.ARRAPPEND key path value [value ...] */
static void cmd_json_arrappend(nd_cmd *c)
{
    path_command j = open_path_command(c, 2);
    document *d = &j.d;
    json_edit e = parse_values(d, 3);
    for (uint32_t i = 0; can_process_match(&j, i); i++) {
        if (*nth_matched_value(&j, i) != JSON_ARRAY)
            continue;
        e.in = d->found.at[i];
        e.at = e.in + json_size(d->p + e.in);
        j.answers[i] = (int64_t)json_count_children(nth_matched_value(&j, i)) + c->argc - 3;
        json_edit_add(&d->edits, e);
    }
    document_apply_edits(d);
    document_reply(d, j.answers, true, NOT_ARRAY);
    free_path_command(&j);
}

/* JSON.ARRINSERT key path index value [value ...] */
static void cmd_json_arrinsert(nd_cmd *c)
{
    path_command j = open_path_command(c, 2);
    document *d = &j.d;
    int64_t index = cmd_arg_int(c, 3);
    json_edit e = parse_values(d, 4);
    for (uint32_t i = 0; can_process_match(&j, i); i++) {
        if (*nth_matched_value(&j, i) != JSON_ARRAY)
            continue;
        int64_t n = json_count_children(nth_matched_value(&j, i)), at = index < 0 ? index + n : index;
        if (at < 0 || at > n)
            cmd_error(c, "ERR index out of bounds");
        e.in = d->found.at[i];
        e.at = element_offset(d, e.in, at);
        j.answers[i] = n + c->argc - 4;
        json_edit_add(&d->edits, e);
    }
    document_apply_edits(d);
    document_reply(d, j.answers, true, NOT_ARRAY);
    free_path_command(&j);
}

/* Removes the elements [from, to). */
static void remove_elements(document *d, uint32_t array, int64_t from, int64_t to)
{
    uint32_t at = element_offset(d, array, from), behind = element_offset(d, array, to);
    if (behind > at)
        json_edit_add(&d->edits, (json_edit){.at = at, .cut = behind - at});
}

/* JSON.ARRTRIM key path first last */
static void cmd_json_arrtrim(nd_cmd *c)
{
    path_command j = open_path_command(c, 2);
    int64_t first = cmd_arg_int(c, 3), last = cmd_arg_int(c, 4);
    for (uint32_t i = 0; can_process_match(&j, i); i++) {
        if (*nth_matched_value(&j, i) != JSON_ARRAY)
            continue;
        int64_t n = json_count_children(nth_matched_value(&j, i)), from = first < 0 ? first + n : first,
                to = last < 0 ? last + n : last;
        from = from < 0 ? 0 : from;
        to = to >= n ? n : to + 1;
        if (from >= to)
            from = to = 0;
        remove_elements(&j.d, j.d.found.at[i], to, n);
        remove_elements(&j.d, j.d.found.at[i], 0, from);
        j.answers[i] = to - from;
    }
    document_apply_edits(&j.d);
    document_reply(&j.d, j.answers, true, NOT_ARRAY);
    free_path_command(&j);
}

static void reply_popped(nd_cmd *c, const json_bytes *text, int64_t from, size_t to)
{
    if (from == NO_ANSWER)
        cmd_reply_nil(c);
    else
        cmd_reply_bulk(c, &(nd_arg){text->p + from, (uint32_t)(to - (size_t)from)});
}

/* JSON.ARRPOP key [path [index]] */
static void cmd_json_arrpop(nd_cmd *c)
{
    path_command j = open_path_command(c, 2);
    document *d = &j.d;
    const json_style style = {0};
    json_bytes text = {.max = CMD_TAKEN_BYTES_MAX}; /* the popped values, in order */
    int64_t index = c->argc > 3 ? cmd_arg_int(c, 3) : -1;
    uint32_t last = UINT32_MAX; /* the last array that was popped */
    size_t *ends = malloc((d->found.n + 1) * sizeof *ends);
    ND_ASSERT(ends);
    if (c->argc > 4)
        cmd_wrong_arity(c, "json.arrpop");
    for (uint32_t i = 0; can_process_match(&j, i); i++) {
        ends[i] = text.len;
        int64_t n = *nth_matched_value(&j, i) == JSON_ARRAY ? json_count_children(nth_matched_value(&j, i)) : 0;
        last = *nth_matched_value(&j, i) == JSON_ARRAY ? i : last;
        if (n == 0)
            continue;
        int64_t at = index < 0 ? index + n : index;
        at = at < 0 ? 0 : at >= n ? n - 1 : at;
        j.answers[i] = (int64_t)text.len;
        json_print(d->p + element_offset(d, d->found.at[i], at), &text, &style, 0);
        ends[i] = text.len;
        remove_elements(d, d->found.at[i], at, at + 1);
    }
    if (text.full)
        cmd_refuse(c, "ERR what goes is more than 16777216 bytes of text: take it out in parts");
    if (!cmd_stopped(c) && document_has_legacy_path(d) && last == UINT32_MAX)
        document_reply_no_path(d, NOT_ARRAY);
    document_apply_edits(d);
    if (!cmd_stopped(c) && document_has_legacy_path(d)) {
        reply_popped(c, &text, j.answers[last], ends[last]);
    } else {
        cmd_reply_array(c, d->found.n);
        for (uint32_t i = 0; i < d->found.n && !cmd_stopped(c); i++)
            reply_popped(c, &text, j.answers[i], ends[i]);
    }
    free(ends);
    json_free(&text);
    free_path_command(&j);
}

static int64_t find_in_array(const uint8_t *array, const uint8_t *value, int64_t from, int64_t to)
{
    const uint8_t *last = array + json_size(array), *p = array + JSON_HEAD;
    const uint32_t size = json_size(value);
    for (int64_t i = 0; p < last && i < to; i++, p += json_size(p))
        if (i >= from && json_size(p) == size && memcmp(p, value, size) == 0)
            return i;
    return -1;
}

/* JSON.ARRINDEX key path value [start [stop]] */
static void cmd_json_arrindex(nd_cmd *c)
{
    path_command j = open_path_command(c, 2);
    document *d = &j.d;
    uint32_t value = document_parse_value(d, cmd_arg(c, 3));
    int64_t first = c->argc > 4 ? cmd_arg_int(c, 4) : 0, behind = c->argc > 5 ? cmd_arg_int(c, 5) : 0;
    if (c->argc > 6)
        cmd_wrong_arity(c, "json.arrindex");
    for (uint32_t i = 0; can_process_match(&j, i); i++) {
        if (*nth_matched_value(&j, i) != JSON_ARRAY)
            continue;
        int64_t n = json_count_children(nth_matched_value(&j, i)), from = first < 0 ? first + n : first;
        int64_t to = behind == 0 ? n : behind < 0 ? behind + n : behind; /* 0 stands for the end */
        j.answers[i] = find_in_array(nth_matched_value(&j, i), d->edits.bytes.p + value, from, to);
    }
    if (!cmd_stopped(c) && document_has_legacy_path(d) && d->found.n && j.answers[0] == NO_ANSWER)
        cmd_reply_nil(c);
    else
        document_reply(d, j.answers, false, "");
    free_path_command(&j);
}

const nd_cmd_reg nd_cmds_json_parts[] = {
    {"json_strlen", cmd_json_strlen},       {"json_arrlen", cmd_json_arrlen},
    {"json_objlen", cmd_json_objlen},       {"json_objkeys", cmd_json_objkeys},
    {"json_numincrby", cmd_json_numincrby}, {"json_nummultby", cmd_json_nummultby},
    {"json_toggle", cmd_json_toggle},       {"json_strappend", cmd_json_strappend},
    {"json_arrappend", cmd_json_arrappend}, {"json_arrinsert", cmd_json_arrinsert},
    {"json_arrtrim", cmd_json_arrtrim},     {"json_arrpop", cmd_json_arrpop},
    {"json_arrindex", cmd_json_arrindex},   {NULL, NULL},
};
