/* filter.c: see filter.h. An expression is compiled to postfix order, and evaluated on a stack. */
#define _GNU_SOURCE
#include "commands/vset/filter.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "base/num.h"
#include "json/json.h"

#define PARTS_MAX 4096
#define DEPTH_MAX 64
#define DIGITS_MAX 63

typedef enum op {
    OP_NONE,
    OP_VALUE,
    OP_FIELD,
    OP_LIST, /* a list of the preceding `n` values */
    OP_NOT,
    OP_OR,
    OP_AND,
    OP_EQUAL,
    OP_DIFFERS,
    OP_LESS,
    OP_LEAST, /* >= */
    OP_MOST,  /* <= */
    OP_MORE,
    OP_IN,
    OP_ADD,
    OP_SUBTRACT,
    OP_MULTIPLY,
    OP_DIVIDE,
    OP_REST,
    OP_POWER,
} op;

typedef struct value {
    enum { IS_NULL, IS_NUMBER, IS_TEXT, IS_ARRAY, IS_LIST } is;
    double number;
    nd_arg text;
    const uint8_t *array; /* a JSON array in the attributes */
    uint32_t first, n;    /* for a list: the range of parts with its values */
} value;

typedef struct part {
    op op;
    value value; /* a field's name is its text */
} part;

struct vset_filter {
    part *parts;
    uint32_t n, cap, depth;
    const uint8_t *p, *end;
    bool bad;
    json_bytes json;
    value *stack;
};

/* ---- reading ---- */

static part *emit_op(vset_filter *f, op op)
{
    if (f->n == PARTS_MAX)
        f->bad = true;
    if (f->n == f->cap) {
        f->cap = f->cap * 2 + 16;
        f->parts = realloc(f->parts, f->cap * sizeof *f->parts);
        ND_ASSERT(f->parts);
    }
    part *p = &f->parts[f->bad ? 0 : f->n++];
    *p = (part){.op = op};
    return p;
}

static bool is_digit(uint8_t b) { return b >= '0' && b <= '9'; }

static bool is_letter(uint8_t b) { return ((b | 32) >= 'a' && (b | 32) <= 'z') || is_digit(b) || b == '_' || b >= 128; }

static void skip_blanks(vset_filter *f)
{
    while (f->p < f->end && (*f->p == ' ' || (*f->p >= '\t' && *f->p <= '\r')))
        f->p++;
}

/* Consumes this word or operator, unless it only begins a longer word. */
static bool accept_token(vset_filter *f, const char *text)
{
    const size_t n = strlen(text);
    skip_blanks(f);
    if ((size_t)(f->end - f->p) < n || memcmp(f->p, text, n) != 0)
        return false;
    if (is_letter((uint8_t)*text) && f->p + n < f->end && is_letter(f->p[n]))
        return false;
    f->p += n;
    return true;
}

static void read_text(vset_filter *f, uint8_t quote, value *out)
{
    const uint8_t *from = f->p;
    while (f->p < f->end && *f->p != quote)
        f->p += *f->p == '\\' && f->end - f->p > 1 ? 2 : 1;
    *out = (value){.is = IS_TEXT, .text = {from, (uint32_t)(f->p - from)}};
    f->bad |= f->p == f->end;
    f->p += !f->bad;
}

static bool to_number(const nd_arg *text, double *out)
{
    char digits[DIGITS_MAX + 1], *end;
    if (text->len == 0 || text->len > DIGITS_MAX)
        return false;
    memcpy(digits, text->ptr, text->len);
    digits[text->len] = 0;
    *out = strtod(digits, &end);
    return end == digits + text->len;
}

/* Parses a number: the longest run of digits, points and exponents. */
static void read_number(vset_filter *f, value *out)
{
    const uint8_t *from = f->p;
    f->p += *f->p == '-' || *f->p == '+';
    while (f->p < f->end && (is_digit(*f->p) || *f->p == '.' || (*f->p | 32) == 'e' ||
                             ((*f->p == '-' || *f->p == '+') && (f->p[-1] | 32) == 'e')))
        f->p++;
    const nd_arg text = {from, (uint32_t)(f->p - from)};
    *out = (value){.is = IS_NUMBER};
    if (!to_number(&text, &out->number)) {
        f->bad = true;
        f->p = from;
    }
}

static bool is_number(const vset_filter *f)
{
    const uint8_t *p = f->p;
    p += p < f->end && (*p == '-' || *p == '+');
    return p < f->end && is_digit(*p);
}

/* Parses a number, a text or null. */
static bool read_literal(vset_filter *f, value *out)
{
    skip_blanks(f);
    if (f->p == f->end)
        return false;
    if (*f->p == '"' || *f->p == '\'')
        read_text(f, *f->p++, out);
    else if (is_number(f))
        read_number(f, out);
    else if (accept_token(f, "null"))
        *out = (value){.is = IS_NULL};
    else
        return false;
    return true;
}

static void parse_expression(vset_filter *f, uint32_t level);

static void read_list(vset_filter *f)
{
    value v;
    uint32_t n = 0;
    while (!f->bad && !accept_token(f, "]")) {
        if ((n && !accept_token(f, ",")) || !read_literal(f, &v)) {
            f->bad = true;
            return;
        }
        emit_op(f, OP_VALUE)->value = v;
        n++;
    }
    part *list = emit_op(f, OP_LIST);
    list->value = (value){.is = IS_LIST, .first = f->n - 1 - n, .n = n};
}

static void read_operand(vset_filter *f)
{
    value v;
    if (f->bad || ++f->depth > DEPTH_MAX) {
        f->bad = true;
        return;
    }
    if (read_literal(f, &v)) {
        emit_op(f, OP_VALUE)->value = v;
    } else if (accept_token(f, "(")) {
        parse_expression(f, 0);
        f->bad |= !accept_token(f, ")");
    } else if (accept_token(f, "[")) {
        read_list(f);
    } else if (accept_token(f, ".")) {
        const uint8_t *from = f->p;
        while (f->p < f->end && (is_letter(*f->p) || *f->p == '-'))
            f->p++;
        emit_op(f, OP_FIELD)->value.text = (nd_arg){from, (uint32_t)(f->p - from)};
    } else if (accept_token(f, "not") || accept_token(f, "!")) {
        read_operand(f);
        emit_op(f, OP_NOT);
    } else {
        f->bad = true;
    }
    f->depth--;
}

/* The operators, by rising precedence. All are left-associative except the power. */
static const struct {
    const char *text;
    uint8_t level, op;
} OPERATORS[] = {
    {"or", 1, OP_OR},      {"||", 1, OP_OR},    {"and", 2, OP_AND},    {"&&", 2, OP_AND},   {"==", 3, OP_EQUAL},
    {"!=", 3, OP_DIFFERS}, {">=", 3, OP_LEAST}, {"<=", 3, OP_MOST},    {">", 3, OP_MORE},   {"<", 3, OP_LESS},
    {"in", 3, OP_IN},      {"+", 4, OP_ADD},    {"-", 4, OP_SUBTRACT}, {"**", 6, OP_POWER}, {"*", 5, OP_MULTIPLY},
    {"/", 5, OP_DIVIDE},   {"%", 5, OP_REST},
};

static void parse_expression(vset_filter *f, uint32_t level)
{
    read_operand(f);
    for (bool more = true; more && !f->bad;) {
        more = false;
        for (uint32_t i = 0; i < sizeof OPERATORS / sizeof *OPERATORS && !more; i++) {
            const uint8_t *from = f->p;
            if (!accept_token(f, OPERATORS[i].text))
                continue;
            if (OPERATORS[i].level <= level) {
                f->p = from;
                return;
            }
            more = true;
            parse_expression(f, OPERATORS[i].level - (OPERATORS[i].op == OP_POWER));
            emit_op(f, OPERATORS[i].op);
        }
    }
}

vset_filter *vset_filter_compile(const nd_arg *text, nd_arg *rest)
{
    vset_filter *f = calloc(1, sizeof *f);
    ND_ASSERT(f);
    f->p = text->ptr;
    f->end = text->ptr + text->len;
    parse_expression(f, 0);
    skip_blanks(f);
    if (f->bad || f->p < f->end) {
        *rest = (nd_arg){f->p, (uint32_t)(f->end - f->p)};
        vset_filter_free(f);
        return NULL;
    }
    f->stack = malloc((f->n + 1) * sizeof *f->stack);
    ND_ASSERT(f->stack);
    return f;
}

void vset_filter_free(vset_filter *f)
{
    if (!f)
        return;
    json_free(&f->json);
    free(f->parts);
    free(f->stack);
    free(f);
}

/* ---- evaluation ---- */

static value value_from_json(const uint8_t *v)
{
    if (json_is_number(v))
        return (value){.is = IS_NUMBER, .number = json_get_number(v).d};
    if (json_is_bool(v))
        return (value){.is = IS_NUMBER, .number = *v == JSON_TRUE};
    if (json_is_string(v))
        return (value){.is = IS_TEXT, .text = json_get_string(v)};
    return *v == JSON_ARRAY ? (value){.is = IS_ARRAY, .array = v} : (value){.is = IS_NULL};
}

static double coerce_to_number(const value *v)
{
    double number = 0;
    return v->is == IS_NUMBER ? v->number : v->is == IS_TEXT && to_number(&v->text, &number) ? number : 0;
}

static bool is_true(const value *v)
{
    return v->is == IS_NUMBER ? v->number != 0 : v->is == IS_TEXT ? v->text.len > 0 : v->is != IS_NULL;
}

static bool is_equal(const value *a, const value *b)
{
    if (a->is == IS_NULL || b->is == IS_NULL)
        return a->is == b->is;
    if (a->is == IS_TEXT && b->is == IS_TEXT)
        return a->text.len == b->text.len && memcmp(a->text.ptr, b->text.ptr, a->text.len) == 0;
    return coerce_to_number(a) == coerce_to_number(b);
}

static bool eval_in_operator(const vset_filter *f, const value *a, const value *all)
{
    if (all->is == IS_TEXT)
        return a->is == IS_TEXT &&
               (a->text.len == 0 || memmem(all->text.ptr, all->text.len, a->text.ptr, a->text.len) != NULL);
    for (uint32_t i = 0; all->is == IS_LIST && i < all->n; i++)
        if (is_equal(a, &f->parts[all->first + i].value))
            return true;
    if (all->is != IS_ARRAY)
        return false;
    const uint8_t *v = all->array + JSON_HEAD, *end = all->array + json_size(all->array);
    for (; v < end; v += json_size(v)) {
        const value one = value_from_json(v);
        if (is_equal(a, &one))
            return true;
    }
    return false;
}

static double apply_operator(const vset_filter *f, op op, const value *a, const value *b)
{
    const double x = coerce_to_number(a), y = coerce_to_number(b);
    switch (op) {
    case OP_OR:
        return is_true(a) || is_true(b);
    case OP_AND:
        return is_true(a) && is_true(b);
    case OP_EQUAL:
        return is_equal(a, b);
    case OP_DIFFERS:
        return !is_equal(a, b);
    case OP_LESS:
        return x < y;
    case OP_LEAST:
        return x >= y;
    case OP_MOST:
        return x <= y;
    case OP_MORE:
        return x > y;
    case OP_IN:
        return eval_in_operator(f, a, b);
    case OP_ADD:
        return x + y;
    case OP_SUBTRACT:
        return x - y;
    case OP_MULTIPLY:
        return x * y;
    case OP_DIVIDE:
        return x / y;
    case OP_REST:
        return fmod(x, y);
    default:
        return pow(x, y);
    }
}

/* Returns the named attribute, or NULL if it is missing or an object, which cannot be compared. */
static const uint8_t *find_attribute(const vset_filter *f, const nd_arg *name)
{
    const uint8_t *found = f->json.len && *f->json.p == JSON_OBJECT ? json_find_member(f->json.p, name) : NULL;
    return found && *found != JSON_OBJECT ? found : NULL;
}

bool vset_filter_passes(vset_filter *f, const nd_arg *attributes)
{
    char error[JSON_ERROR_CHARS];
    uint32_t n = 0;
    if (attributes->len == 0)
        return false;
    f->json.len = 0;
    if (!json_parse(attributes, &f->json, error))
        f->json.len = 0;
    for (const part *p = f->parts; p < f->parts + f->n; p++) {
        if (p->op == OP_VALUE) {
            f->stack[n++] = p->value;
        } else if (p->op == OP_LIST) {
            n -= p->value.n;
            f->stack[n++] = p->value;
        } else if (p->op == OP_FIELD) {
            const uint8_t *found = find_attribute(f, &p->value.text);
            if (!found)
                return false;
            f->stack[n++] = value_from_json(found);
        } else if (p->op == OP_NOT) {
            f->stack[n - 1] = (value){.is = IS_NUMBER, .number = !is_true(&f->stack[n - 1])};
        } else {
            n--;
            f->stack[n - 1] =
                (value){.is = IS_NUMBER, .number = apply_operator(f, p->op, &f->stack[n - 1], &f->stack[n])};
        }
    }
    return is_true(&f->stack[0]);
}
