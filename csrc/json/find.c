/* find.c: goes the steps of paths (path.h). */
#include "json/path_impl.h"

/* The cost that a path may have in a document, in values that are passed: many times what any sensible path needs, and a moment's
 * work. */
#define WORK_MIN 2000000
#define WORK_PER_BYTE 2
#define WORK_PER_PLACE 2   /* that is remembered */
#define WORK_PER_TERM 4    /* of a filter */
#define WORK_PER_PATTERN 8 /* for each unit of regex.h's */

typedef struct walk {
    const json_path *path;
    const uint8_t *doc;
    int64_t work; /* left */
} walk;

static void add(json_found *f, uint32_t at)
{
    if (f->n == f->cap) {
        f->cap = f->cap ? 2 * f->cap : 8;
        f->at = realloc(f->at, f->cap * sizeof *f->at);
        ND_ASSERT(f->at);
    }
    f->at[f->n++] = at;
}

/* ---- one step ---- */

static uint32_t element(walk *w, uint32_t in, int64_t index)
{
    const uint8_t *v = w->doc + in, *end = v + json_size(v);
    if (*v != JSON_ARRAY)
        return NONE;
    if (index < 0) {
        uint32_t n = json_count(v);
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

static uint32_t named(walk *w, uint32_t in, const nd_arg *name)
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

static uint32_t child(walk *w, uint32_t in, const item *which)
{
    return which->name.ptr ? named(w, in, &which->name) : element(w, in, which->index);
}

static bool holds(walk *w, uint32_t t, uint32_t at);

static void all_children(walk *w, const step *s, uint32_t in, json_found *out)
{
    const uint8_t *v = w->doc + in, *end = v + json_size(v);
    for (const uint8_t *p = v + JSON_HEAD; p < end && w->work > 0; p += json_size(p)) {
        p += *v == JSON_OBJECT ? json_size(p) : 0;
        uint32_t at = (uint32_t)(p - w->doc);
        w->work--;
        if (s->what == STEP_ALL || holds(w, s->first, at)) {
            w->work -= WORK_PER_PLACE;
            add(out, at);
        }
    }
}

static void sliced(walk *w, const step *s, uint32_t in, json_found *out)
{
    const uint8_t *v = w->doc + in;
    if (*v != JSON_ARRAY || s->by == 0)
        return;
    int64_t n = json_count(v), first = s->by > 0 ? 0 : n - 1, behind = s->by > 0 ? n : -1;
    int64_t from = s->has_from ? s->from : first, to = s->has_to ? s->to : behind;
    from += s->has_from && from < 0 ? n : 0;
    to += s->has_to && to < 0 ? n : 0;
    from = s->by > 0 ? (from < 0 ? 0 : from) : (from >= n ? n - 1 : from);
    to = s->by > 0 ? (to > n ? n : to) : (to < -1 ? -1 : to);
    json_found all = {0};
    all_children(w, &(step){.what = STEP_ALL}, in, &all);
    if (all.n == n)
        for (int64_t i = from; s->by > 0 ? i < to : i > to; i += s->by)
            add(out, all.at[i]);
    json_found_free(&all);
}

static void take(walk *w, const step *s, uint32_t in, json_found *out)
{
    if (!json_is_container(w->doc + in))
        return;
    if (s->what == STEP_SLICE)
        sliced(w, s, in, out);
    else if (s->what != STEP_ITEMS)
        all_children(w, s, in, out);
    for (uint32_t i = 0; s->what == STEP_ITEMS && i < s->n && w->work > 0; i++) {
        uint32_t at = child(w, in, &w->path->items[s->first + i]);
        if (at != NONE)
            add(out, at);
    }
}

/* From the value itself, and then from all below it. */
static void take_deep(walk *w, const step *s, uint32_t in, json_found *out)
{
    const uint8_t *v = w->doc + in, *end = v + json_size(v);
    take(w, s, in, out);
    for (const uint8_t *p = v + JSON_HEAD; p < end && w->work > 0; p += json_size(p)) {
        p += *v == JSON_OBJECT ? json_size(p) : 0;
        w->work--;
        if (json_is_container(p))
            take_deep(w, s, (uint32_t)(p - w->doc), out);
    }
}

/* ---- a path ---- */

/* As far as each step leads to one value at most; NONE: it leads nowhere. *first = the step that may lead to several, or NONE. */
static uint32_t go_straight(walk *w, uint32_t *first, uint32_t at)
{
    for (; *first != NONE && at != NONE; *first = w->path->steps[*first].next) {
        const step *s = &w->path->steps[*first];
        if (!leads_to_one(s))
            break;
        at = child(w, at, &w->path->items[s->first]);
    }
    return at;
}

static void go(walk *w, uint32_t first, uint32_t at, json_found *out)
{
    json_found now = {0}, next = {0};
    at = go_straight(w, &first, at);
    if (at == NONE)
        return;
    if (first == NONE) {
        add(out, at);
        return;
    }
    add(&now, at);
    for (; first != NONE && w->work > 0; first = w->path->steps[first].next) {
        const step *s = &w->path->steps[first];
        next.n = 0;
        for (uint32_t i = 0; i < now.n && w->work > 0; i++)
            if (s->deep && json_is_container(w->doc + now.at[i]))
                take_deep(w, s, now.at[i], &next);
            else
                take(w, s, now.at[i], &next);
        json_found other = now;
        now = next;
        next = other;
    }
    for (uint32_t i = 0; i < now.n; i++)
        add(out, now.at[i]);
    json_found_free(&now);
    json_found_free(&next);
}

bool json_find(const json_path *p, const uint8_t *doc, json_found *found)
{
    walk w = {.path = p, .doc = doc, .work = WORK_MIN + (int64_t)WORK_PER_BYTE * json_size(doc)};
    found->n = 0;
    go(&w, p->first, 0, found);
    return w.work > 0 && found->n <= JSON_FOUND_MAX;
}

json_new json_find_parent(const json_path *p, const uint8_t *doc, nd_arg *name, uint32_t *in)
{
    walk w = {.path = p, .doc = doc, .work = INT64_MAX};
    uint32_t first = p->first;
    *in = 0;
    for (; first != NONE; first = p->steps[first].next) {
        const step *s = &p->steps[first];
        if (!leads_to_one(s))
            return JSON_NEW_NO;
        const item *which = &p->items[s->first];
        if (s->next == NONE) {
            *name = which->name;
            return which->name.ptr ? JSON_NEW_MEMBER : JSON_NEW_INDEX;
        }
        if (*in != NONE)
            *in = child(&w, *in, which);
    }
    return JSON_NEW_NO;
}

/* ---- filters ---- */

/* The values on one side of a comparison; a single value needs no list. */
typedef struct side {
    const uint8_t *one;
    json_found many;
} side;

static side values_of(walk *w, const term *t, uint32_t at)
{
    side out = {0};
    if (t->what == TERM_VALUE) {
        out.one = w->path->values.p + t->a;
        return out;
    }
    uint32_t first = t->a, to = go_straight(w, &first, t->what == TERM_ROOT ? 0 : at);
    if (to != NONE && first == NONE)
        out.one = w->doc + to;
    else if (to != NONE)
        go(w, first, to, &out.many);
    return out;
}

static const uint8_t *value_at(const walk *w, const side *s, uint32_t i)
{
    return s->one ? (i == 0 ? s->one : NULL) : i < s->many.n ? w->doc + s->many.at[i] : NULL;
}

/* -1, 0, 1, or 2: they have no order. */
static int order(const uint8_t *a, const uint8_t *b)
{
    if (json_is_string(a) && json_is_string(b)) {
        nd_arg x = json_string(a), y = json_string(b);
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

static bool equal(const uint8_t *a, const uint8_t *b)
{
    uint32_t size = json_size(a);
    return (size == json_size(b) && memcmp(a, b, size) == 0) || order(a, b) == 0;
}

static bool matches(walk *w, const term *t, const uint8_t *a, const uint8_t *b)
{
    if (!json_is_string(a) || !json_is_string(b))
        return false;
    nd_arg text = json_string(a), pattern = json_string(b);
    int64_t before = w->work / WORK_PER_PATTERN, left = before;
    json_regex *own = NULL; /* of a pattern in the document */
    if (w->path->terms[t->b].what != TERM_VALUE) {
        own = json_regex_new(&pattern);
        left -= 16 + 4 * (int64_t)pattern.len;
    }
    const json_regex *p = own ? own : t->pattern;
    bool found = p && json_regex_matches(p, &text, &left);
    json_regex_free(own);
    w->work -= (before - left) * WORK_PER_PATTERN;
    return found;
}

static bool is_so(walk *w, const term *t, const uint8_t *a, const uint8_t *b)
{
    w->work -= WORK_PER_TERM + json_size(a) / 16;
    int sign;
    switch (t->what) {
    case TERM_EQUAL:
    case TERM_DIFFERS:
        return equal(a, b);
    case TERM_MATCHES:
        return matches(w, t, a, b);
    default:
        sign = order(a, b);
        return sign == 0   ? t->what == TERM_UP_TO || t->what == TERM_FROM
               : sign == 2 ? false
                           : (sign < 0) == (t->what == TERM_BELOW || t->what == TERM_UP_TO);
    }
}

/* Compares any value on the left with any on the right, until a pair fits. "Differs" is true if no pair is equal. */
static bool compares(walk *w, const term *t, uint32_t at)
{
    side left = values_of(w, &w->path->terms[t->a], at), right = values_of(w, &w->path->terms[t->b], at);
    const uint8_t *a, *b;
    bool so = t->what <= TERM_DIFFERS && !value_at(w, &left, 0) && !value_at(w, &right, 0); /* nothing equals nothing */
    for (uint32_t i = 0; !so && w->work > 0 && (a = value_at(w, &left, i)); i++)
        for (uint32_t k = 0; !so && w->work > 0 && (b = value_at(w, &right, k)); k++)
            so = is_so(w, t, a, b);
    json_found_free(&left.many);
    json_found_free(&right.many);
    return so != (t->what == TERM_DIFFERS);
}

/* Whether a filter's term is true of the value. */
static bool holds(walk *w, uint32_t number, uint32_t at)
{
    const term *t = &w->path->terms[number];
    side found;
    bool is;
    w->work -= WORK_PER_TERM;
    switch (t->what) {
    case TERM_OR:
        return holds(w, t->a, at) || holds(w, t->b, at);
    case TERM_AND:
        return holds(w, t->a, at) && holds(w, t->b, at);
    case TERM_NOT:
        return !holds(w, t->a, at);
    case TERM_VALUE:
        return w->path->values.p[t->a] == JSON_TRUE;
    case TERM_CURRENT:
    case TERM_ROOT:
        found = values_of(w, t, at);
        is = value_at(w, &found, 0) != NULL;
        json_found_free(&found.many);
        return is;
    default:
        return compares(w, t, at);
    }
}
