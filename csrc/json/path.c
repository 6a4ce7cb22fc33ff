/* path.c: parses paths (path.h). */
#include "json/path_impl.h"

#define TERM_DEPTH_MAX 64
#define TERMS_MAX 1000

typedef struct parser {
    const uint8_t *start, *p, *end;
    json_path *out;
    char *error; /* describes the first error */
    bool bad;
    uint32_t depth, names_len;
} parser;

static void fail_expected(parser *s, const char *what)
{
    if (!s->bad)
        snprintf(s->error, JSON_ERROR_CHARS, "Error occurred on position %zu, expected %s", (size_t)(s->p - s->start),
                 what);
    s->bad = true;
    s->p = s->end;
}

static bool next_char_is(const parser *s, char c) { return s->p < s->end && *s->p == (uint8_t)c; }

static bool accept_char(parser *s, char c)
{
    bool is = next_char_is(s, c);
    s->p += is;
    return is;
}

static void skip_space(parser *s)
{
    while (next_char_is(s, ' ') || next_char_is(s, '\t') || next_char_is(s, '\n') || next_char_is(s, '\r'))
        s->p++;
}

/* Makes room for n + 1 items. `few` is the initial inline array, which is never freed. */
static void *grow_array(void *all, void *few, uint32_t n, uint32_t *cap, size_t size)
{
    if (n < *cap)
        return all;
    void *more = realloc(all == few ? NULL : all, 2 * (size_t)*cap * size);
    ND_ASSERT(more);
    if (all == few)
        memcpy(more, few, n * size);
    *cap *= 2;
    return more;
}

static uint32_t add_step(parser *s, step what)
{
    json_path *o = s->out;
    o->steps = grow_array(o->steps, o->few_steps, o->steps_n, &o->steps_cap, sizeof what);
    what.next = NONE;
    o->steps[o->steps_n] = what;
    return o->steps_n++;
}

static void add_item(parser *s, item what)
{
    json_path *o = s->out;
    o->items = grow_array(o->items, o->few_items, o->items_n, &o->items_cap, sizeof what);
    o->items[o->items_n++] = what;
}

static uint32_t add_term(parser *s, term what)
{
    json_path *o = s->out;
    if (o->terms_n >= TERMS_MAX)
        fail_expected(s, "fewer conditions");
    if (o->terms_n == o->terms_cap) {
        o->terms_cap = o->terms_cap ? 2 * o->terms_cap : 8;
        o->terms = realloc(o->terms, o->terms_cap * sizeof what);
        ND_ASSERT(o->terms);
    }
    o->terms[o->terms_n] = what;
    return o->terms_n++;
}

/* ---- words ---- */

static bool is_name_char(uint8_t c)
{
    return c >= 0x80 || (c >= '0' && c <= '9') || ((c | 0x20) >= 'a' && (c | 0x20) <= 'z') ||
           (c && strchr("_-$:/+#~%@", c));
}

static nd_arg parse_plain_name(parser *s)
{
    const uint8_t *from = s->p;
    while (s->p < s->end && is_name_char(*s->p))
        s->p++;
    if (s->p == from)
        fail_expected(s, "a name, '*' or '['");
    return (nd_arg){from, (uint32_t)(s->p - from)};
}

/* Parses a name in single or double quotes. One with escapes is decoded as a JSON string, and the result is kept. */
static nd_arg parse_quoted_name(parser *s)
{
    uint8_t quote = *s->p++;
    const uint8_t *from = s->p;
    bool escapes = false;
    while (s->p < s->end && *s->p != quote) {
        escapes |= *s->p == '\\';
        s->p += *s->p == '\\' && s->end - s->p > 1 ? 2 : 1;
    }
    if (s->p >= s->end) {
        fail_expected(s, "a closing quote");
        return (nd_arg){from, 0};
    }
    nd_arg text = {from, (uint32_t)(s->p++ - from)};
    if (!escapes)
        return text;
    json_path *o = s->out;
    if (!o->names)
        o->names = malloc((size_t)(s->end - s->start));
    ND_ASSERT(o->names);
    json_bytes json = {0}, string = {0};
    char error[JSON_ERROR_CHARS];
    json_add_raw_bytes(&json, "\"", 1);
    for (uint32_t i = 0; i < text.len; i++) { /* convert to JSON, which has no \' and needs " escaped */
        if (text.ptr[i] == '\\' && i + 1 < text.len) {
            if (text.ptr[i + 1] != '\'')
                json_add_raw_bytes(&json, "\\", 1);
            json_add_raw_bytes(&json, &text.ptr[++i], 1);
        } else {
            json_add_raw_bytes(&json, text.ptr[i] == '"' ? "\\\"" : (const char *)&text.ptr[i],
                               text.ptr[i] == '"' ? 2 : 1);
        }
    }
    json_add_raw_bytes(&json, "\"", 1);
    if (json_parse(&(nd_arg){json.p, (uint32_t)json.len}, &string, error)) {
        nd_arg name = json_get_string(string.p);
        text = (nd_arg){o->names + s->names_len, name.len};
        memcpy(o->names + s->names_len, name.ptr, name.len);
        s->names_len += name.len;
    } else {
        fail_expected(s, "a string whose escapes are those of JSON");
    }
    json_free(&json);
    json_free(&string);
    return text;
}

static bool parse_integer(parser *s, int64_t *out)
{
    const uint8_t *from = s->p;
    bool minus = accept_char(s, '-');
    int64_t v = 0;
    const uint8_t *digits = s->p;
    for (; s->p < s->end && *s->p >= '0' && *s->p <= '9'; s->p++)
        v = v > INT32_MAX ? v : v * 10 + (*s->p - '0'); /* saturates beyond any array's length */
    if (s->p == digits) {
        s->p = from;
        return false;
    }
    *out = minus ? -v : v;
    return true;
}

/* ---- filters ---- */

static uint32_t parse_steps(parser *s);
static uint32_t parse_or(parser *s);

static uint32_t parse_literal(parser *s)
{
    json_path *o = s->out;
    uint32_t at = (uint32_t)o->values.len;
    if (next_char_is(s, '"') || next_char_is(s, '\'')) {
        nd_arg text = parse_quoted_name(s);
        json_add_string(&o->values, &text);
    } else { /* a word or a number, as JSON has them */
        const uint8_t *from = s->p;
        char error[JSON_ERROR_CHARS];
        while (s->p < s->end && (is_name_char(*s->p) || *s->p == '.'))
            s->p++;
        nd_arg text = {from, (uint32_t)(s->p - from)};
        if (text.len == 0 || !json_parse(&text, &o->values, error)) {
            s->p = from;
            fail_expected(s, "a path that begins with @ or $, a string, a number, true, false or null");
        }
    }
    return add_term(s, (term){.what = TERM_VALUE, .a = at});
}

static uint32_t parse_operand(parser *s)
{
    skip_space(s);
    if (!next_char_is(s, '@') && !next_char_is(s, '$'))
        return parse_literal(s);
    term_kind what = *s->p++ == '@' ? TERM_CURRENT : TERM_ROOT;
    uint32_t first = parse_steps(s);
    return add_term(s, (term){.what = what, .a = first});
}

static term_kind parse_comparison_operator(parser *s)
{
    static const struct {
        const char *text;
        term_kind what;
    } all[] = {{"==", TERM_EQUAL},   {"!=", TERM_DIFFERS}, {"<=", TERM_UP_TO}, {">=", TERM_FROM},
               {"=~", TERM_MATCHES}, {"<", TERM_BELOW},    {">", TERM_ABOVE}};
    skip_space(s);
    for (uint32_t i = 0; i < sizeof all / sizeof *all; i++) {
        size_t len = strlen(all[i].text);
        if ((size_t)(s->end - s->p) >= len && memcmp(s->p, all[i].text, len) == 0) {
            s->p += len;
            return all[i].what;
        }
    }
    return TERM_VALUE;
}

static uint32_t parse_comparison(parser *s)
{
    uint32_t left = parse_operand(s);
    term_kind what = parse_comparison_operator(s);
    if (what == TERM_VALUE || s->bad)
        return left;
    uint32_t right = parse_operand(s);
    json_regex *pattern = NULL;
    if (what == TERM_MATCHES && !s->bad && s->out->terms[right].what == TERM_VALUE) {
        const uint8_t *v = s->out->values.p + s->out->terms[right].a;
        nd_arg text = json_is_string(v) ? json_get_string(v) : (nd_arg){0};
        if (json_is_string(v)) /* a malformed pattern matches nothing */
            pattern = json_regex_new(&text, &s->out->has_unsupported_pattern);
    }
    return add_term(s, (term){.what = what, .a = left, .b = right, .pattern = pattern});
}

static uint32_t parse_unary(parser *s)
{
    skip_space(s);
    if (++s->depth > TERM_DEPTH_MAX)
        fail_expected(s, "fewer parentheses within each other");
    uint32_t inner;
    if (accept_char(s, '!')) {
        inner = parse_unary(s);
        inner = add_term(s, (term){.what = TERM_NOT, .a = inner});
    } else if (accept_char(s, '(')) {
        inner = parse_or(s);
        skip_space(s);
        if (!accept_char(s, ')'))
            fail_expected(s, "')', '&&' or '||'");
    } else {
        inner = s->bad ? 0 : parse_comparison(s);
    }
    s->depth--;
    return inner;
}

static bool accept_doubled_char(parser *s, char c)
{
    skip_space(s);
    bool is = s->end - s->p >= 2 && s->p[0] == (uint8_t)c && s->p[1] == (uint8_t)c;
    s->p += is ? 2 : 0;
    return is;
}

static uint32_t parse_and(parser *s)
{
    uint32_t left = parse_unary(s);
    while (!s->bad && accept_doubled_char(s, '&')) {
        uint32_t right = parse_unary(s);
        left = add_term(s, (term){.what = TERM_AND, .a = left, .b = right});
    }
    return left;
}

static uint32_t parse_or(parser *s)
{
    uint32_t left = parse_and(s);
    while (!s->bad && accept_doubled_char(s, '|')) {
        uint32_t right = parse_and(s);
        left = add_term(s, (term){.what = TERM_OR, .a = left, .b = right});
    }
    return left;
}

/* ---- steps ---- */

static step parse_slice(parser *s, bool has_from, int64_t from)
{
    step out = {.what = STEP_SLICE, .has_from = has_from, .from = from, .by = 1};
    skip_space(s);
    out.has_to = parse_integer(s, &out.to);
    skip_space(s);
    if (accept_char(s, ':')) {
        skip_space(s);
        parse_integer(s, &out.by);
    }
    return out;
}

static step parse_selectors(parser *s)
{
    step out = {.what = STEP_ITEMS, .first = s->out->items_n};
    do {
        item one = {0};
        skip_space(s);
        if (next_char_is(s, '"') || next_char_is(s, '\'')) {
            one.name = parse_quoted_name(s);
        } else {
            bool has = parse_integer(s, &one.index);
            skip_space(s);
            if (out.n == 0 && accept_char(s, ':'))
                return parse_slice(s, has, one.index);
            if (!has)
                fail_expected(s, "an index, a name in quotes, '*' or '?'");
        }
        add_item(s, one);
        out.n++;
        skip_space(s);
    } while (!s->bad && accept_char(s, ','));
    return out;
}

/* Parses a bracketed step, with s->p after the opening bracket. */
static step parse_bracket_step(parser *s)
{
    step out = {.what = STEP_ALL};
    skip_space(s);
    if (accept_char(s, '?')) {
        out.what = STEP_FILTER;
        out.first = parse_or(s);
    } else if (!accept_char(s, '*')) {
        out = parse_selectors(s);
    }
    skip_space(s);
    if (!accept_char(s, ']'))
        fail_expected(s, "']'");
    return out;
}

static step parse_name_step(parser *s)
{
    if (accept_char(s, '*'))
        return (step){.what = STEP_ALL};
    add_item(s, (item){.name = parse_plain_name(s)});
    return (step){.what = STEP_ITEMS, .first = s->out->items_n - 1, .n = 1};
}

/* Parses all remaining steps, and returns the first. */
static uint32_t parse_steps(parser *s)
{
    uint32_t first = NONE, last = NONE;
    while (!s->bad && (next_char_is(s, '.') || next_char_is(s, '['))) {
        bool deep = accept_char(s, '.') && accept_char(s, '.');
        step one = accept_char(s, '[') ? parse_bracket_step(s) : parse_name_step(s);
        one.deep = deep;
        uint32_t at = add_step(s, one);
        if (last == NONE)
            first = at;
        else
            s->out->steps[last].next = at;
        last = at;
    }
    return first;
}

static bool is_legacy_syntax(const nd_arg *text)
{
    return text->len == 0 || text->ptr[0] != '$' || (text->len > 1 && text->ptr[1] != '.' && text->ptr[1] != '[');
}

json_path *json_path_new(const nd_arg *text, char error[JSON_ERROR_CHARS])
{
    if (text->len > JSON_PATH_BYTES_MAX) {
        snprintf(error, JSON_ERROR_CHARS, "ERR a path has at most %d bytes", JSON_PATH_BYTES_MAX);
        return NULL;
    }
    json_path *out = malloc(sizeof *out);
    ND_ASSERT(out);
    memset(out, 0, offsetof(json_path, few_steps));
    out->steps = out->few_steps;
    out->items = out->few_items;
    out->steps_cap = out->items_cap = FEW;
    parser s = {.start = text->ptr, .p = text->ptr, .end = text->ptr + text->len, .out = out, .error = error};
    out->old = is_legacy_syntax(text);
    s.p += !out->old;
    if (out->old && text->len == 1 && *s.p == '.') {
        out->first = NONE;
        return out;
    }
    if (out->old && !next_char_is(&s, '.') && !next_char_is(&s, '[')) { /* a name without its dot */
        uint32_t first = add_step(&s, parse_name_step(&s)), next = parse_steps(&s);
        out->steps[first].next = next;
        out->first = first;
    } else {
        out->first = parse_steps(&s);
    }
    if (!s.bad && s.p < s.end)
        fail_expected(&s, "'.' or '['");
    if (!s.bad)
        return out;
    json_path_free(out);
    return NULL;
}

void json_path_free(json_path *p)
{
    if (!p)
        return;
    for (uint32_t i = 0; i < p->terms_n; i++)
        json_regex_free(p->terms[i].pattern);
    if (p->steps != p->few_steps)
        free(p->steps);
    if (p->items != p->few_items)
        free(p->items);
    free(p->terms);
    free(p->names);
    json_free(&p->values);
    free(p);
}

bool json_path_is_legacy(const json_path *p) { return p->old; }

bool json_path_is_root(const json_path *p) { return p->first == NONE; }
