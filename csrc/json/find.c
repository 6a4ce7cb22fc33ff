/* find.c: evaluates paths (path.h). */
#include "json/path_impl.h"

/* The work limit of a path, in values visited: far more than any sensible path needs, but still brief. */
#define WORK_MIN 2000000
#define WORK_PER_BYTE 2
#define WORK_PER_PLACE 2   /* cost of recording a match */
#define WORK_PER_TERM 4    /* cost of a filter term */
#define WORK_PER_PATTERN 8 /* cost of one unit of work in regex.h */

typedef struct walk {
    const json_path *path;
    const uint8_t *doc;
    int64_t work; /* remaining budget */
    bool compares_bytes, has_unsupported_pattern;
} walk;

static void add_match(json_found *f, uint32_t at)
{
    if (f->n == f->cap) {
        f->cap = f->cap ? 2 * f->cap : 8;
        f->at = realloc(f->at, f->cap * sizeof *f->at);
        ND_ASSERT(f->at);
    }
    f->at[f->n++] = at;
}

/* ---- one step ---- */

static uint32_t find_element(walk *w, uint32_t in, int64_t index)
{
    const uint8_t *v = w->doc + in, *end = v + json_size(v);
    if (*v != JSON_ARRAY)
        return NONE;
    if (index < 0) {
        uint32_t n = json_count_children(v);
        w->work -= n;
        index += n;
        if (index < 0)
            return NONE;
    }
    const uint8_t *p = v + JSON_HEAD;
    for (; p < end && index > 0; index--, w->work--)
        p += json_size(p);
    return p < end ? (uint32_t)(p - w->doc) : NONE;
}

static uint32_t find_member(walk *w, uint32_t in, const nd_arg *name)
{
    const uint8_t *v = w->doc + in, *end = v + json_size(v);
    if (*v != JSON_OBJECT)
        return NONE;
    for (const uint8_t *p = v + JSON_HEAD; p < end; w->work--) {
        const uint8_t *value = p + json_size(p);
        if (json_string_is(p, name))
            return (uint32_t)(value - w->doc);
        p = value + json_size(value);
    }
    return NONE;
}

static uint32_t find_child(walk *w, uint32_t in, const item *which)
{
    return which->name.ptr ? find_member(w, in, &which->name) : find_element(w, in, which->index);
}

static bool filter_term_is_true(walk *w, uint32_t t, uint32_t at);

static void select_all_children(walk *w, const step *s, uint32_t in, json_found *out)
{
    const uint8_t *v = w->doc + in, *end = v + json_size(v);
    for (const uint8_t *p = v + JSON_HEAD; p < end && w->work > 0; p += json_size(p)) {
        p += *v == JSON_OBJECT ? json_size(p) : 0;
        uint32_t at = (uint32_t)(p - w->doc);
        w->work--;
        if (s->what == STEP_ALL || filter_term_is_true(w, s->first, at)) {
            w->work -= WORK_PER_PLACE;
            add_match(out, at);
        }
    }
}

static void select_slice(walk *w, const step *s, uint32_t in, json_found *out)
{
    const uint8_t *v = w->doc + in;
    if (*v != JSON_ARRAY || s->by == 0)
        return;
    int64_t n = json_count_children(v), first = s->by > 0 ? 0 : n - 1, behind = s->by > 0 ? n : -1;
    int64_t from = s->has_from ? s->from : first, to = s->has_to ? s->to : behind;
    from += s->has_from && from < 0 ? n : 0;
    to += s->has_to && to < 0 ? n : 0;
    from = s->by > 0 ? (from < 0 ? 0 : from) : (from >= n ? n - 1 : from);
    to = s->by > 0 ? (to > n ? n : to) : (to < -1 ? -1 : to);
    json_found all = {0};
    select_all_children(w, &(step){.what = STEP_ALL}, in, &all);
    if (all.n == n)
        for (int64_t i = from; s->by > 0 ? i < to : i > to; i += s->by)
            add_match(out, all.at[i]);
    json_found_free(&all);
}

static void apply_step(walk *w, const step *s, uint32_t in, json_found *out)
{
    if (!json_is_container(w->doc + in))
        return;
    if (s->what == STEP_SLICE)
        select_slice(w, s, in, out);
    else if (s->what != STEP_ITEMS)
        select_all_children(w, s, in, out);
    for (uint32_t i = 0; s->what == STEP_ITEMS && i < s->n && w->work > 0; i++) {
        uint32_t at = find_child(w, in, &w->path->items[s->first + i]);
        if (at != NONE)
            add_match(out, at);
    }
}

/* Applies the step to the value, and then to all its descendants. */
static void apply_step_recursively(walk *w, const step *s, uint32_t in, json_found *out)
{
    const uint8_t *v = w->doc + in, *end = v + json_size(v);
    apply_step(w, s, in, out);
    for (const uint8_t *p = v + JSON_HEAD; p < end && w->work > 0; p += json_size(p)) {
        p += *v == JSON_OBJECT ? json_size(p) : 0;
        w->work--;
        if (json_is_container(p))
            apply_step_recursively(w, s, (uint32_t)(p - w->doc), out);
    }
}

/* ---- a path ---- */

/* Follows steps while each has at most one match. Returns the value reached, or NONE. *first becomes the first step
 * that may have several, or NONE. */
static uint32_t follow_single_steps(walk *w, uint32_t *first, uint32_t at)
{
    for (; *first != NONE && at != NONE; *first = w->path->steps[*first].next) {
        const step *s = &w->path->steps[*first];
        if (!has_at_most_one_match(s))
            break;
        at = find_child(w, at, &w->path->items[s->first]);
    }
    return at;
}

static void evaluate_path(walk *w, uint32_t first, uint32_t at, json_found *out)
{
    json_found now = {0}, next = {0};
    at = follow_single_steps(w, &first, at);
    if (at == NONE)
        return;
    if (first == NONE) {
        add_match(out, at);
        return;
    }
    add_match(&now, at);
    for (; first != NONE && w->work > 0; first = w->path->steps[first].next) {
        const step *s = &w->path->steps[first];
        next.n = 0;
        for (uint32_t i = 0; i < now.n && w->work > 0; i++)
            if (s->deep && json_is_container(w->doc + now.at[i]))
                apply_step_recursively(w, s, now.at[i], &next);
            else
                apply_step(w, s, now.at[i], &next);
        json_found other = now;
        now = next;
        next = other;
    }
    for (uint32_t i = 0; i < now.n; i++)
        add_match(out, now.at[i]);
    json_found_free(&now);
    json_found_free(&next);
}

bool json_find(const json_path *p, const uint8_t *doc, json_found *found)
{
    walk w = {.path = p, .doc = doc, .work = WORK_MIN + (int64_t)WORK_PER_BYTE * json_size(doc)};
    w.compares_bytes = found->compares_bytes;
    found->n = 0;
    evaluate_path(&w, p->first, 0, found);
    found->is_doubtful = p->has_unsupported_pattern || w.has_unsupported_pattern;
    return w.work > 0 && found->n <= JSON_FOUND_MAX;
}

json_new json_find_parent(const json_path *p, const uint8_t *doc, nd_arg *name, uint32_t *in)
{
    walk w = {.path = p, .doc = doc, .work = INT64_MAX};
    uint32_t first = p->first;
    *in = 0;
    for (; first != NONE; first = p->steps[first].next) {
        const step *s = &p->steps[first];
        if (!has_at_most_one_match(s))
            return JSON_NEW_NO;
        const item *which = &p->items[s->first];
        if (s->next == NONE) {
            *name = which->name;
            return which->name.ptr ? JSON_NEW_MEMBER : JSON_NEW_INDEX;
        }
        if (*in != NONE)
            *in = find_child(&w, *in, which);
    }
    return JSON_NEW_NO;
}

/* ---- filters ---- */

/* The values on one side of a comparison; a single value needs no list. */
typedef struct side {
    const uint8_t *one;
    json_found many;
} side;

static side evaluate_operand(walk *w, const term *t, uint32_t at)
{
    side out = {0};
    if (t->what == TERM_VALUE) {
        out.one = w->path->values.p + t->a;
        return out;
    }
    uint32_t first = t->a, to = follow_single_steps(w, &first, t->what == TERM_ROOT ? 0 : at);
    if (to != NONE && first == NONE)
        out.one = w->doc + to;
    else if (to != NONE)
        evaluate_path(w, first, to, &out.many);
    return out;
}

static const uint8_t *nth_operand_value(const walk *w, const side *s, uint32_t i)
{
    return s->one ? (i == 0 ? s->one : NULL) : i < s->many.n ? w->doc + s->many.at[i] : NULL;
}

/* Compares two values. Returns -1, 0, 1, or 2 if they are not comparable. */
static int compare_values(const uint8_t *a, const uint8_t *b)
{
    if (json_is_string(a) && json_is_string(b)) {
        nd_arg x = json_get_string(a), y = json_get_string(b);
        int d = memcmp(x.ptr, y.ptr, x.len < y.len ? x.len : y.len);
        return d ? (d > 0) - (d < 0) : (x.len > y.len) - (x.len < y.len);
    }
    if (!json_is_number(a) || !json_is_number(b))
        return 2;
    json_number x = json_get_number(a), y = json_get_number(b);
    if (x.is == JSON_IS_INT && y.is == JSON_IS_INT)
        return (x.i > y.i) - (x.i < y.i);
    if (x.is == JSON_IS_UINT && y.is == JSON_IS_UINT)
        return (x.u > y.u) - (x.u < y.u);
    return (x.d > y.d) - (x.d < y.d);
}

static bool values_equal(walk *w, const uint8_t *a, const uint8_t *b)
{
    const uint32_t size = json_size(a);
    if (size == json_size(b) && memcmp(a, b, size) == 0)
        return true;
    if (!json_is_container(a) || *a != *b || w->compares_bytes)
        return compare_values(a, b) == 0;
    const uint32_t children = json_count_children(b);
    w->work -= children + size / 16;
    if (json_count_children(a) != children)
        return false;
    for (const uint8_t *p = a + JSON_HEAD, *q = b + JSON_HEAD; p < a + size; p += json_size(p), q += json_size(q)) {
        if (*a == JSON_OBJECT) {
            const nd_arg name = json_get_string(p);
            p += json_size(p);
            q = json_find_member(b, &name);
            w->work -= children;
        }
        if (!q || w->work <= 0 || !values_equal(w, p, q))
            return false;
    }
    return true;
}

static bool matches_regex(walk *w, const term *t, const uint8_t *a, const uint8_t *b)
{
    if (!json_is_string(a) || !json_is_string(b))
        return false;
    nd_arg text = json_get_string(a), pattern = json_get_string(b);
    int64_t before = w->work / WORK_PER_PATTERN, left = before;
    json_regex *own = NULL; /* compiled here if the pattern comes from the document */
    if (w->path->terms[t->b].what != TERM_VALUE) {
        own = json_regex_new(&pattern, &w->has_unsupported_pattern);
        left -= 16 + 4 * (int64_t)pattern.len;
    }
    const json_regex *p = own ? own : t->pattern;
    bool found = p && json_regex_matches(p, &text, &left);
    json_regex_free(own);
    w->work -= (before - left) * WORK_PER_PATTERN;
    return found;
}

static bool comparison_holds(walk *w, const term *t, const uint8_t *a, const uint8_t *b)
{
    w->work -= WORK_PER_TERM + json_size(a) / 16;
    int sign;
    switch (t->what) {
    case TERM_EQUAL:
    case TERM_DIFFERS:
        return values_equal(w, a, b);
    case TERM_MATCHES:
        return matches_regex(w, t, a, b);
    default:
        sign = compare_values(a, b);
        return sign == 0   ? t->what == TERM_UP_TO || t->what == TERM_FROM
               : sign == 2 ? false
                           : (sign < 0) == (t->what == TERM_BELOW || t->what == TERM_UP_TO);
    }
}

/* Compares any value on the left with any on the right, until a pair fits. "Differs" is true if no pair is equal. */
static bool evaluate_comparison(walk *w, const term *t, uint32_t at)
{
    side left = evaluate_operand(w, &w->path->terms[t->a], at), right = evaluate_operand(w, &w->path->terms[t->b], at);
    const uint8_t *a, *b;
    /* Two missing values are equal. */
    bool so = t->what <= TERM_DIFFERS && !nth_operand_value(w, &left, 0) && !nth_operand_value(w, &right, 0);
    for (uint32_t i = 0; !so && w->work > 0 && (a = nth_operand_value(w, &left, i)); i++)
        for (uint32_t k = 0; !so && w->work > 0 && (b = nth_operand_value(w, &right, k)); k++)
            so = comparison_holds(w, t, a, b);
    json_found_free(&left.many);
    json_found_free(&right.many);
    return so != (t->what == TERM_DIFFERS);
}

/* Whether a filter's term is true of the value. */
static bool filter_term_is_true(walk *w, uint32_t number, uint32_t at)
{
    const term *t = &w->path->terms[number];
    side found;
    bool is;
    w->work -= WORK_PER_TERM;
    switch (t->what) {
    case TERM_OR:
        return filter_term_is_true(w, t->a, at) || filter_term_is_true(w, t->b, at);
    case TERM_AND:
        return filter_term_is_true(w, t->a, at) && filter_term_is_true(w, t->b, at);
    case TERM_NOT:
        return !filter_term_is_true(w, t->a, at);
    case TERM_VALUE:
        return w->path->values.p[t->a] == JSON_TRUE;
    case TERM_CURRENT:
    case TERM_ROOT:
        found = evaluate_operand(w, t, at);
        is = nth_operand_value(w, &found, 0) != NULL;
        json_found_free(&found.many);
        return is;
    default:
        return evaluate_comparison(w, t, at);
    }
}
