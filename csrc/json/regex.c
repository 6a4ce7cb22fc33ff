/* regex.c: see regex.h. A pattern becomes a tree, the tree a program; counted repetitions are written out in it. */
#include "json/regex.h"

#include <string.h>

#define PROGRAM_MAX 10000
#define TEXT_MAX 4096
#define WRITTEN_MAX (20 * PROGRAM_MAX) /* also counts nodes that emit no instruction */
#define DEPTH_MAX 64
#define REPEAT_MAX 1000
#define CHAR_MAX_ 0x10ffff

enum { EMPTY, RANGES, JOIN, EITHER, REPEAT, BEGIN, END, LINE_BEGIN, LINE_END, WORD_EDGE, NO_WORD_EDGE };

typedef struct node {
    uint8_t what;
    uint32_t a, b;     /* JOIN, EITHER: nodes; REPEAT: a; RANGES: first range and their number */
    uint32_t min, max; /* REPEAT; UINT32_MAX = any number */
} node;

typedef struct range {
    uint32_t from, to;
} range;

enum { OP_RANGES, OP_SPLIT, OP_JUMP, OP_LOOK, OP_MATCH };

typedef struct op {
    uint8_t what, look;
    uint32_t a, b; /* SPLIT, JUMP: jump targets; RANGES: first range and count */
} op;

struct json_regex {
    op *ops;
    uint32_t n, cap;
    range *ranges;
    uint32_t ranges_n, ranges_cap;
};

typedef struct parser {
    const uint8_t *p, *end;
    json_regex *out;
    node *nodes;
    uint32_t n, cap, depth, written;
    bool bad, is_unsupported, any_case, dot_all, multi_line;
} parser;

static void *grow_array(void *p, uint32_t n, uint32_t *cap, size_t size)
{
    if (n < *cap)
        return p;
    *cap = *cap ? 2 * *cap : 16;
    p = realloc(p, *cap * size);
    ND_ASSERT(p);
    return p;
}

static uint32_t add_node(parser *s, node n)
{
    s->nodes = grow_array(s->nodes, s->n, &s->cap, sizeof n);
    s->nodes[s->n] = n;
    s->bad |= s->n > 4 * PROGRAM_MAX;
    return s->n++;
}

/* Decodes the character at *p, and advances *p. The text must be valid UTF-8. */
static uint32_t next_char(const uint8_t **p)
{
    uint32_t c = *(*p)++, more = c < 0xc0 ? 0 : c < 0xe0 ? 1 : c < 0xf0 ? 2 : 3;
    for (c = more ? c & (0x3fu >> more) : c; more > 0; more--)
        c = c << 6 | (*(*p)++ & 63);
    return c;
}

static bool is_word_char(uint32_t c)
{
    return (c >= '0' && c <= '9') || ((c | 0x20) >= 'a' && (c | 0x20) <= 'z') || c == '_' || c >= 0xc0;
}

/* ---- ranges of characters ---- */

static void add_range(parser *s, uint32_t from, uint32_t to)
{
    json_regex *o = s->out;
    o->ranges = grow_array(o->ranges, o->ranges_n, &o->ranges_cap, sizeof *o->ranges);
    o->ranges[o->ranges_n++] = (range){from, to};
    s->bad |= from > to || o->ranges_n > 4 * PROGRAM_MAX;
}

static void add_chars(parser *s, uint32_t from, uint32_t to)
{
    add_range(s, from, to);
    s->is_unsupported |= s->any_case && to >= 0x80;
    for (uint32_t shift = 0; s->any_case && shift < 2; shift++) { /* add the other case of the range's letters */
        uint32_t low = shift ? 'a' : 'A', high = low + 25;
        uint32_t a = from > low ? from : low, b = to < high ? to : high;
        if (a <= b)
            add_range(s, a ^ 0x20, b ^ 0x20);
    }
}

static int compare_range_starts(const void *a, const void *b)
{
    const range *x = a, *y = b;
    return (x->from > y->from) - (x->from < y->from);
}

/* Replaces the ranges from `first` on with their complement. */
static void invert_ranges(parser *s, uint32_t first)
{
    json_regex *o = s->out;
    uint32_t n = o->ranges_n - first, from = 0;
    range *old = malloc((n + 1) * sizeof *old);
    ND_ASSERT(old);
    if (n)
        memcpy(old, o->ranges + first, n * sizeof *old);
    qsort(old, n, sizeof *old, compare_range_starts);
    o->ranges_n = first;
    for (uint32_t i = 0; i < n; i++) {
        if (old[i].from > from)
            add_range(s, from, old[i].from - 1);
        from = old[i].to >= from ? old[i].to + 1 : from;
    }
    if (from <= CHAR_MAX_)
        add_range(s, from, CHAR_MAX_);
    free(old);
}

/* Adds \d, \w, \s or their negations. Returns false for any other letter. */
static bool add_shorthand(parser *s, uint8_t letter)
{
    uint32_t first = s->out->ranges_n;
    switch (letter | 0x20) {
    case 'd':
        add_range(s, '0', '9');
        break;
    case 'w':
        add_range(s, '0', '9');
        add_range(s, 'A', 'Z');
        add_range(s, '_', '_');
        add_range(s, 'a', 'z');
        add_range(s, 0xc0, CHAR_MAX_);
        break;
    case 's':
        add_range(s, '\t', '\r');
        add_range(s, ' ', ' ');
        add_range(s, 0xa0, 0xa0);
        break;
    default:
        return false;
    }
    if (letter < 'a')
        invert_ranges(s, first);
    return true;
}

/* Parses \x41, \x{1F600}, \u0041 and the like, with s->p after the letter. */
static uint32_t parse_hex_escape(parser *s, uint32_t digits)
{
    uint32_t c = 0, n = 0;
    bool braces = s->p < s->end && *s->p == '{';
    s->p += braces;
    for (digits = braces ? 8 : digits; n < digits && s->p < s->end; n++, s->p++) {
        uint8_t low = *s->p | 0x20;
        if (*s->p >= '0' && *s->p <= '9')
            c = c * 16 + (*s->p - '0');
        else if (low >= 'a' && low <= 'f')
            c = c * 16 + (low - 'a' + 10u);
        else
            break;
    }
    s->bad |= n == 0 || (!braces && n < digits) || (braces && (s->p == s->end || *s->p != '}')) || c > CHAR_MAX_;
    s->p += braces && !s->bad;
    return c;
}

/* Parses an escaped character, with s->p after the backslash. */
static uint32_t parse_escape(parser *s)
{
    static const char letters[] = "nrtfva", stand_for[] = "\n\r\t\f\v\a";
    if (s->p == s->end) {
        s->bad = true;
        return 0;
    }
    uint8_t c = *s->p;
    if (c == 'x' || c == 'u' || c == 'U') {
        s->p++;
        return parse_hex_escape(s, c == 'x' ? 2 : c == 'u' ? 4 : 8);
    }
    const char *which = c ? strchr(letters, c) : NULL;
    if (which) {
        s->p++;
        return (uint8_t)stand_for[which - letters];
    }
    s->is_unsupported |= c == 'p' || c == 'P';
    s->bad |= is_word_char(c) && c < 0x80;
    return next_char(&s->p);
}

/* Parses [:alpha:] and the like, with s->p after "[:". */
static void parse_named_class(parser *s)
{
    static const struct {
        const char *name;
        uint8_t ranges[8];
    } all[] = {{"alpha", {'A', 'Z', 'a', 'z'}},
               {"digit", {'0', '9'}},
               {"alnum", {'0', '9', 'A', 'Z', 'a', 'z'}},
               {"upper", {'A', 'Z'}},
               {"lower", {'a', 'z'}},
               {"space", {'\t', '\r', ' ', ' '}},
               {"punct", {'!', '/', ':', '@', '[', '`', '{', '~'}},
               {"xdigit", {'0', '9', 'A', 'F', 'a', 'f'}},
               {"word", {'0', '9', 'A', 'Z', '_', '_', 'a', 'z'}}};
    bool inverted = s->p < s->end && *s->p == '^';
    s->p += inverted;
    uint32_t first = s->out->ranges_n;
    for (uint32_t i = 0; i < sizeof all / sizeof *all; i++) {
        size_t len = strlen(all[i].name);
        if ((size_t)(s->end - s->p) < len + 2 || memcmp(s->p, all[i].name, len) != 0 ||
            memcmp(s->p + len, ":]", 2) != 0)
            continue;
        s->p += len + 2;
        for (uint32_t k = 0; k < 8 && all[i].ranges[k]; k += 2)
            add_chars(s, all[i].ranges[k], all[i].ranges[k + 1]);
        if (inverted)
            invert_ranges(s, first);
        return;
    }
    s->bad = true;
}

/* Parses a character class, with s->p after the opening bracket. */
static uint32_t parse_class(parser *s)
{
    uint32_t first = s->out->ranges_n;
    bool inverted = s->p < s->end && *s->p == '^', begins = true;
    s->p += inverted;
    for (; !s->bad && s->p < s->end && (*s->p != ']' || begins); begins = false) {
        if (s->end - s->p > 2 && s->p[0] == '[' && s->p[1] == ':') {
            s->p += 2;
            parse_named_class(s);
            continue;
        }
        bool quoted = *s->p == '\\';
        s->p += quoted;
        if (quoted && s->p < s->end && add_shorthand(s, *s->p)) {
            s->p++;
            continue;
        }
        uint32_t from = quoted ? parse_escape(s) : next_char(&s->p), to = from;
        if (s->end - s->p > 1 && s->p[0] == '-' && s->p[1] != ']') {
            s->p++;
            quoted = *s->p == '\\';
            s->p += quoted;
            to = quoted ? parse_escape(s) : next_char(&s->p);
        }
        add_chars(s, from, to);
    }
    s->bad |= s->p >= s->end;
    s->p += !s->bad;
    if (inverted)
        invert_ranges(s, first);
    return add_node(s, (node){.what = RANGES, .a = first, .b = s->out->ranges_n - first});
}

/* ---- the tree ---- */

static uint32_t parse_alternation(parser *s);

/* Parses (?i), (?i:…), (?:…), (?P<name>…) or (…), with s->p after the parenthesis. */
static uint32_t parse_group(parser *s)
{
    bool any_case = s->any_case, dot_all = s->dot_all, multi_line = s->multi_line, on = true;
    if (s->p < s->end && *s->p == '?') {
        s->p++;
        if (s->p < s->end && (*s->p == 'P' || *s->p == '<')) {
            while (s->p < s->end && *s->p != '>')
                s->p++;
            s->bad |= s->p == s->end;
            s->p += !s->bad;
        } else {
            for (; s->p < s->end && *s->p != ')' && *s->p != ':'; s->p++) {
                s->any_case = *s->p == 'i' ? on : s->any_case;
                s->dot_all = *s->p == 's' ? on : s->dot_all;
                s->multi_line = *s->p == 'm' ? on : s->multi_line;
                on &= *s->p != '-';
                s->is_unsupported |= memchr("uUxR", *s->p, 4) != NULL;
                s->bad |= !memchr("ism-", *s->p, 4);
            }
            s->bad |= s->p == s->end;
            if (!s->bad && *s->p++ == ')') /* the flags apply to the rest of the enclosing group */
                return add_node(s, (node){.what = EMPTY});
        }
    }
    uint32_t inner = parse_alternation(s);
    s->bad |= s->p == s->end || *s->p != ')';
    s->p += !s->bad;
    s->any_case = any_case;
    s->dot_all = dot_all;
    s->multi_line = multi_line;
    return inner;
}

static uint32_t parse_atom(parser *s)
{
    uint32_t first = s->out->ranges_n;
    uint8_t what = RANGES;
    switch (*s->p) {
    case '(':
        s->p++;
        return parse_group(s);
    case '[':
        s->p++;
        return parse_class(s);
    case '.':
        s->p++;
        add_range(s, 0, s->dot_all ? CHAR_MAX_ : '\n' - 1);
        if (!s->dot_all)
            add_range(s, '\n' + 1, CHAR_MAX_);
        break;
    case '^':
    case '$':
        what = *s->p++ == '^' ? (s->multi_line ? LINE_BEGIN : BEGIN) : (s->multi_line ? LINE_END : END);
        break;
    case '\\':
        s->p++;
        if (s->p < s->end && memchr("bBAz", *s->p, 4)) {
            what = *s->p == 'b' ? WORD_EDGE : *s->p == 'B' ? NO_WORD_EDGE : *s->p == 'A' ? BEGIN : END;
            s->p++;
        } else if (s->p < s->end && add_shorthand(s, *s->p)) {
            s->p++;
        } else {
            uint32_t c = parse_escape(s);
            add_chars(s, c, c);
        }
        break;
    default: {
        s->bad |= memchr("*+?", *s->p, 3) != NULL;
        uint32_t c = next_char(&s->p);
        add_chars(s, c, c);
    }
    }
    return add_node(s, (node){.what = what, .a = first, .b = s->out->ranges_n - first});
}

static uint32_t parse_repeat_count(parser *s)
{
    uint32_t n = 0;
    s->bad |= s->p == s->end || *s->p < '0' || *s->p > '9';
    for (; s->p < s->end && *s->p >= '0' && *s->p <= '9' && !s->bad; s->p++) {
        n = n * 10 + (*s->p - '0');
        s->is_unsupported |= n > REPEAT_MAX;
        s->bad |= n > REPEAT_MAX;
    }
    return n;
}

static uint32_t parse_repetition(parser *s)
{
    uint32_t inner = parse_atom(s);
    while (!s->bad && s->p < s->end && memchr("*+?{", *s->p, 4)) {
        node n = {.what = REPEAT, .a = inner, .max = UINT32_MAX};
        uint8_t how = *s->p++;
        if (how == '{') {
            n.min = n.max = parse_repeat_count(s);
            if (s->p < s->end && *s->p == ',') {
                s->p++;
                n.max = s->p < s->end && *s->p != '}' ? parse_repeat_count(s) : UINT32_MAX;
            }
            s->bad |= s->p == s->end || *s->p != '}' || n.max < n.min;
            s->p += !s->bad;
        } else {
            n.min = how == '+';
            n.max = how == '?' ? 1 : UINT32_MAX;
        }
        if (s->p < s->end && *s->p == '?') /* laziness does not affect whether it matches */
            s->p++;
        inner = add_node(s, n);
    }
    return inner;
}

static uint32_t parse_alternation(parser *s)
{
    uint32_t all = UINT32_MAX;
    s->bad |= ++s->depth > DEPTH_MAX;
    s->is_unsupported |= s->depth > DEPTH_MAX;
    do {
        uint32_t branch = add_node(s, (node){.what = EMPTY});
        while (!s->bad && s->p < s->end && *s->p != '|' && *s->p != ')') {
            uint32_t next = parse_repetition(s);
            branch = add_node(s, (node){.what = JOIN, .a = branch, .b = next});
        }
        all = all == UINT32_MAX ? branch : add_node(s, (node){.what = EITHER, .a = all, .b = branch});
    } while (!s->bad && s->p < s->end && *s->p == '|' && s->p++);
    s->depth--;
    return all;
}

/* ---- the program ---- */

static uint32_t emit_instruction(parser *s, op o)
{
    json_regex *out = s->out;
    out->ops = grow_array(out->ops, out->n, &out->cap, sizeof o);
    out->ops[out->n] = o;
    s->bad |= out->n >= PROGRAM_MAX;
    return out->n++;
}

static void compile_node(parser *s, uint32_t i);

static void compile_repetition(parser *s, const node *n)
{
    for (uint32_t k = 0; k < n->min && !s->bad; k++)
        compile_node(s, n->a);
    if (n->max == UINT32_MAX) {
        uint32_t split = emit_instruction(s, (op){.what = OP_SPLIT});
        compile_node(s, n->a);
        emit_instruction(s, (op){.what = OP_JUMP, .a = split});
        s->out->ops[split].a = split + 1;
        s->out->ops[split].b = s->out->n;
        return;
    }
    for (uint32_t k = n->min; k < n->max && !s->bad; k++) {
        uint32_t split = emit_instruction(s, (op){.what = OP_SPLIT});
        compile_node(s, n->a);
        s->out->ops[split].a = split + 1;
        s->out->ops[split].b = s->out->n;
    }
}

static void compile_node(parser *s, uint32_t i)
{
    const node n = s->nodes[i];
    s->bad |= ++s->written > WRITTEN_MAX;
    if (s->bad)
        return;
    if (n.what == RANGES) {
        emit_instruction(s, (op){.what = OP_RANGES, .a = n.a, .b = n.b});
    } else if (n.what == JOIN) {
        compile_node(s, n.a);
        compile_node(s, n.b);
    } else if (n.what == EITHER) {
        uint32_t split = emit_instruction(s, (op){.what = OP_SPLIT});
        compile_node(s, n.a);
        uint32_t jump = emit_instruction(s, (op){.what = OP_JUMP});
        s->out->ops[split].a = split + 1;
        s->out->ops[split].b = s->out->n;
        compile_node(s, n.b);
        s->out->ops[jump].a = s->out->n;
    } else if (n.what == REPEAT) {
        compile_repetition(s, &n);
    } else if (n.what != EMPTY) {
        emit_instruction(s, (op){.what = OP_LOOK, .look = n.what});
    }
}

json_regex *json_regex_new(const nd_arg *text, bool *is_unsupported)
{
    json_regex *out = calloc(1, sizeof *out);
    ND_ASSERT(out);
    parser s = {.p = text->ptr, .end = text->ptr + text->len, .out = out, .bad = text->len > TEXT_MAX};
    uint32_t all = s.bad ? 0 : parse_alternation(&s);
    s.bad |= s.p != s.end;
    const bool is_parsed = !s.bad;
    if (!s.bad)
        compile_node(&s, all);
    if (!s.bad)
        emit_instruction(&s, (op){.what = OP_MATCH});
    free(s.nodes);
    *is_unsupported |= s.is_unsupported || text->len > TEXT_MAX || (is_parsed && s.bad);
    if (!s.bad)
        return out;
    json_regex_free(out);
    return NULL;
}

void json_regex_free(json_regex *p)
{
    if (p) {
        free(p->ops);
        free(p->ranges);
    }
    free(p);
}

/* ---- matching ---- */

#define NO_CHAR UINT32_MAX

typedef struct states { /* a sparse set of program positions */
    uint32_t n;
    uint32_t *list, *at; /* `at` maps a position to its index in `list` */
} states;

static bool assertion_holds(uint8_t what, uint32_t before, uint32_t next)
{
    bool edge = (before != NO_CHAR && is_word_char(before)) != (next != NO_CHAR && is_word_char(next));
    switch (what) {
    case BEGIN:
        return before == NO_CHAR;
    case END:
        return next == NO_CHAR;
    case LINE_BEGIN:
        return before == NO_CHAR || before == '\n';
    case LINE_END:
        return next == NO_CHAR || next == '\n';
    default:
        return edge == (what == WORD_EDGE);
    }
}

/* Adds a position and all that it reaches without consuming a character. Returns true if that includes a match. */
static bool add_closure(const json_regex *p, states *s, uint32_t place, uint32_t before, uint32_t next, uint32_t *stack)
{
    uint32_t depth = 0;
    stack[depth++] = place;
    while (depth > 0) {
        place = stack[--depth];
        if (s->at[place] < s->n && s->list[s->at[place]] == place)
            continue;
        s->at[place] = s->n;
        s->list[s->n++] = place;
        const op *o = &p->ops[place];
        if (o->what == OP_MATCH)
            return true;
        if (o->what == OP_JUMP || o->what == OP_SPLIT)
            stack[depth++] = o->a;
        if (o->what == OP_SPLIT)
            stack[depth++] = o->b;
        if (o->what == OP_LOOK && assertion_holds(o->look, before, next))
            stack[depth++] = place + 1;
    }
    return false;
}

static bool accepts_char(const json_regex *p, const op *o, uint32_t c)
{
    for (uint32_t i = 0; i < o->b; i++)
        if (c >= p->ranges[o->a + i].from && c <= p->ranges[o->a + i].to)
            return true;
    return false;
}

bool json_regex_matches(const json_regex *p, const nd_arg *text, int64_t *work)
{
    uint32_t *all = calloc(4 * (size_t)p->n + 2 * (size_t)p->n + 2, sizeof *all);
    ND_ASSERT(all);
    states now = {.list = all, .at = all + p->n}, then = {.list = all + 2 * p->n, .at = all + 3 * p->n};
    uint32_t *stack = all + 4 * p->n, before = NO_CHAR;
    const uint8_t *at = text->ptr, *end = at + text->len;
    uint32_t next = at < end ? next_char(&at) : NO_CHAR;
    bool found = add_closure(p, &now, 0, before, next, stack);
    *work -= p->n / 4;
    while (!found && next != NO_CHAR && *work > 0) {
        uint32_t c = next;
        next = at < end ? next_char(&at) : NO_CHAR;
        then.n = 0;
        *work -= 1 + now.n;
        for (uint32_t i = 0; i < now.n && !found; i++) {
            const op *o = &p->ops[now.list[i]];
            if (o->what == OP_RANGES) {
                *work -= o->b / 4;
                found = accepts_char(p, o, c) && add_closure(p, &then, now.list[i] + 1, c, next, stack);
            }
        }
        found = found || add_closure(p, &then, 0, c, next, stack); /* a match may begin anywhere */
        states other = now;
        now = then;
        then = other;
        before = c;
    }
    free(all);
    return found;
}
