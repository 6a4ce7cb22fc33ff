/* path.c: reads paths (path.h). */
#include "json/path_impl.h"

#define TERM_DEPTH_MAX 64
#define TERMS_MAX 1000

typedef struct parser {
    const uint8_t *start, *p, *end;
    json_path *out;
    char *error; /* of the first thing that was wrong */
    bool bad;
    uint32_t depth, names_len;
} parser;

static void expected(parser *s, const char *what)
{
    if (!s->bad)
        snprintf(s->error, JSON_ERROR_CHARS, "Error occurred on position %zu, expected %s", (size_t)(s->p - s->start),
                 what);
    s->bad = true;
    s->p = s->end;
}

static bool is_next(const parser *s, char c) { return s->p < s->end && *s->p == (uint8_t)c; }

static bool take(parser *s, char c)
{
    bool is = is_next(s, c);
    s->p += is;
    return is;
}

static void skip_space(parser *s)
{
    while (is_next(s, ' ') || is_next(s, '\t') || is_next(s, '\n') || is_next(s, '\r'))
        s->p++;
}

/* One more than `n`; `few` is where the first ones are, which nobody frees. */
static void *grown(void *all, void *few, uint32_t n, uint32_t *cap, size_t size)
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
    o->steps = grown(o->steps, o->few_steps, o->steps_n, &o->steps_cap, sizeof what);
    what.next = NONE;
    o->steps[o->steps_n] = what;
    return o->steps_n++;
}

static void add_item(parser *s, item what)
{
    json_path *o = s->out;
    o->items = grown(o->items, o->few_items, o->items_n, &o->items_cap, sizeof what);
    o->items[o->items_n++] = what;
}

static uint32_t add_term(parser *s, term what)
{
    json_path *o = s->out;
    if (o->terms_n >= TERMS_MAX)
        expected(s, "fewer conditions");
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

static nd_arg plain_name(parser *s)
{
    const uint8_t *from = s->p;
    while (s->p < s->end && is_name_char(*s->p))
        s->p++;
    if (s->p == from)
        expected(s, "a name, '*' or '['");
    return (nd_arg){from, (uint32_t)(s->p - from)};
}

/* In either kind of quotes. One with escapes is read as a string of JSON, whose bytes are kept. */
static nd_arg quoted(parser *s)
{
    uint8_t quote = *s->p++;
    const uint8_t *from = s->p;
    bool escapes = false;
    while (s->p < s->end && *s->p != quote) {
        escapes |= *s->p == '\\';
        s->p += *s->p == '\\' && s->end - s->p > 1 ? 2 : 1;
    }
    if (s->p >= s->end) {
        expected(s, "a closing quote");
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
    json_add(&json, "\"", 1);
    for (uint32_t i = 0; i < text.len; i++) { /* \' is for this syntax only, and " may stand in '…' */
        if (text.ptr[i] == '\\' && i + 1 < text.len) {
            if (text.ptr[i + 1] != '\'')
                json_add(&json, "\\", 1);
            json_add(&json, &text.ptr[++i], 1);
        } else {
            json_add(&json, text.ptr[i] == '"' ? "\\\"" : (const char *)&text.ptr[i], text.ptr[i] == '"' ? 2 : 1);
        }
    }
    json_add(&json, "\"", 1);
    if (json_parse(&(nd_arg){json.p, (uint32_t)json.len}, &string, error)) {
        nd_arg name = json_string(string.p);
        text = (nd_arg){o->names + s->names_len, name.len};
        memcpy(o->names + s->names_len, name.ptr, name.len);
        s->names_len += name.len;
    } else {
        expected(s, "a string whose escapes are those of JSON");
    }
    json_free(&json);
    json_free(&string);
    return text;
}

static bool whole_number(parser *s, int64_t *out)
{
    const uint8_t *from = s->p;
    bool minus = take(s, '-');
    int64_t v = 0;
    const uint8_t *digits = s->p;
    for (; s->p < s->end && *s->p >= '0' && *s->p <= '9'; s->p++)
        v = v > INT32_MAX ? v : v * 10 + (*s->p - '0'); /* beyond every array */
    if (s->p == digits) {
        s->p = from;
        return false;
    }
    *out = minus ? -v : v;
    return true;
}

/* ---- filters ---- */

static uint32_t steps(parser *s);
static uint32_t any_of(parser *s);

static uint32_t constant(parser *s)
{
    json_path *o = s->out;
    uint32_t at = (uint32_t)o->values.len;
    if (is_next(s, '"') || is_next(s, '\'')) {
        nd_arg text = quoted(s);
        json_add_string(&o->values, &text);
    } else { /* a word or a number, as JSON has them */
        const uint8_t *from = s->p;
        char error[JSON_ERROR_CHARS];
        while (s->p < s->end && (is_name_char(*s->p) || *s->p == '.'))
            s->p++;
        nd_arg text = {from, (uint32_t)(s->p - from)};
        if (text.len == 0 || !json_parse(&text, &o->values, error)) {
            s->p = from;
            expected(s, "a path that begins with @ or $, a string, a number, true, false or null");
        }
    }
    return add_term(s, (term){.what = TERM_VALUE, .a = at});
}

static uint32_t operand(parser *s)
{
    skip_space(s);
    if (!is_next(s, '@') && !is_next(s, '$'))
        return constant(s);
    term_kind what = *s->p++ == '@' ? TERM_CURRENT : TERM_ROOT;
    uint32_t first = steps(s);
    return add_term(s, (term){.what = what, .a = first});
}

static term_kind comparison(parser *s)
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

static uint32_t compared(parser *s)
{
    uint32_t left = operand(s);
    term_kind what = comparison(s);
    if (what == TERM_VALUE || s->bad)
        return left;
    uint32_t right = operand(s);
    json_regex *pattern = NULL;
    if (what == TERM_MATCHES && !s->bad && s->out->terms[right].what == TERM_VALUE) {
        const uint8_t *v = s->out->values.p + s->out->terms[right].a;
        nd_arg text = json_is_string(v) ? json_string(v) : (nd_arg){0};
        pattern = json_is_string(v) ? json_regex_new(&text) : NULL; /* a malformed one matches nothing */
    }
    return add_term(s, (term){.what = what, .a = left, .b = right, .pattern = pattern});
}

static uint32_t negated(parser *s)
{
    skip_space(s);
    if (++s->depth > TERM_DEPTH_MAX)
        expected(s, "fewer parentheses within each other");
    uint32_t inner;
    if (take(s, '!')) {
        inner = negated(s);
        inner = add_term(s, (term){.what = TERM_NOT, .a = inner});
    } else if (take(s, '(')) {
        inner = any_of(s);
        skip_space(s);
        if (!take(s, ')'))
            expected(s, "')', '&&' or '||'");
    } else {
        inner = s->bad ? 0 : compared(s);
    }
    s->depth--;
    return inner;
}

static bool take_both(parser *s, char c)
{
    skip_space(s);
    bool is = s->end - s->p >= 2 && s->p[0] == (uint8_t)c && s->p[1] == (uint8_t)c;
    s->p += is ? 2 : 0;
    return is;
}

static uint32_t all_of(parser *s)
{
    uint32_t left = negated(s);
    while (!s->bad && take_both(s, '&')) {
        uint32_t right = negated(s);
        left = add_term(s, (term){.what = TERM_AND, .a = left, .b = right});
    }
    return left;
}

static uint32_t any_of(parser *s)
{
    uint32_t left = all_of(s);
    while (!s->bad && take_both(s, '|')) {
        uint32_t right = all_of(s);
        left = add_term(s, (term){.what = TERM_OR, .a = left, .b = right});
    }
    return left;
}

/* ---- steps ---- */

static step slice(parser *s, bool has_from, int64_t from)
{
    step out = {.what = STEP_SLICE, .has_from = has_from, .from = from, .by = 1};
    skip_space(s);
    out.has_to = whole_number(s, &out.to);
    skip_space(s);
    if (take(s, ':')) {
        skip_space(s);
        whole_number(s, &out.by);
    }
    return out;
}

static step items(parser *s)
{
    step out = {.what = STEP_ITEMS, .first = s->out->items_n};
    do {
        item one = {0};
        skip_space(s);
        if (is_next(s, '"') || is_next(s, '\'')) {
            one.name = quoted(s);
        } else {
            bool has = whole_number(s, &one.index);
            skip_space(s);
            if (out.n == 0 && take(s, ':'))
                return slice(s, has, one.index);
            if (!has)
                expected(s, "an index, a name in quotes, '*' or '?'");
        }
        add_item(s, one);
        out.n++;
        skip_space(s);
    } while (!s->bad && take(s, ','));
    return out;
}

/* s->p behind the opening bracket. */
static step bracket(parser *s)
{
    step out = {.what = STEP_ALL};
    skip_space(s);
    if (take(s, '?')) {
        out.what = STEP_FILTER;
        out.first = any_of(s);
    } else if (!take(s, '*')) {
        out = items(s);
    }
    skip_space(s);
    if (!take(s, ']'))
        expected(s, "']'");
    return out;
}

static step named(parser *s)
{
    if (take(s, '*'))
        return (step){.what = STEP_ALL};
    add_item(s, (item){.name = plain_name(s)});
    return (step){.what = STEP_ITEMS, .first = s->out->items_n - 1, .n = 1};
}

/* All steps that follow; returns the first one. */
static uint32_t steps(parser *s)
{
    uint32_t first = NONE, last = NONE;
    while (!s->bad && (is_next(s, '.') || is_next(s, '['))) {
        bool deep = take(s, '.') && take(s, '.');
        step one = take(s, '[') ? bracket(s) : named(s);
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

static bool is_old(const nd_arg *text)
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
    out->old = is_old(text);
    s.p += !out->old;
    if (out->old && text->len == 1 && *s.p == '.') {
        out->first = NONE;
        return out;
    }
    if (out->old && !is_next(&s, '.') && !is_next(&s, '[')) { /* a name without its dot */
        uint32_t first = add_step(&s, named(&s)), next = steps(&s);
        out->steps[first].next = next;
        out->first = first;
    } else {
        out->first = steps(&s);
    }
    if (!s.bad && s.p < s.end)
        expected(&s, "'.' or '['");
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

bool json_path_is_old(const json_path *p) { return p->old; }

bool json_path_is_root(const json_path *p) { return p->first == NONE; }
