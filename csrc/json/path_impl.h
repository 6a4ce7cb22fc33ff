/* path_impl.h: a parsed path, shared by path.c, which builds it, and find.c, which evaluates it. */
#ifndef ND_PATH_IMPL_H
#define ND_PATH_IMPL_H
#include "json/path.h"
#include "json/regex.h"

#define NONE UINT32_MAX

typedef struct item { /* one selector of a step: a name, or an index if the name is NULL */
    nd_arg name;
    int64_t index;
} item;

typedef struct step {
    enum { STEP_ITEMS, STEP_SLICE, STEP_ALL, STEP_FILTER } what;
    bool deep;         /* recursive descent: applies at any depth */
    uint32_t next;     /* index of the next step, or NONE */
    uint32_t first, n; /* the range of the step's selectors; for a filter, `first` is its term */
    int64_t from, to, by;
    bool has_from, has_to;
} step;

typedef enum term_kind {
    TERM_OR,
    TERM_AND,
    TERM_NOT,
    TERM_EQUAL,
    TERM_DIFFERS,
    TERM_BELOW,
    TERM_UP_TO,
    TERM_ABOVE,
    TERM_FROM,
    TERM_MATCHES,
    TERM_VALUE,   /* a literal; `a` is its offset in `values` */
    TERM_CURRENT, /* a path from the current value (@); a: its first step or NONE */
    TERM_ROOT,    /* a path from the document's root ($) */
} term_kind;

typedef struct term {
    term_kind what;
    uint32_t a, b;
    json_regex *pattern; /* compiled from a literal after =~ */
} term;

#define FEW 6

struct json_path {
    bool old, has_unsupported_pattern;
    uint32_t first; /* index of the first step */
    step *steps;
    item *items;
    term *terms;
    uint32_t steps_n, steps_cap, items_n, items_cap, terms_n, terms_cap;
    json_bytes values;   /* the literals in filters */
    uint8_t *names;      /* unescaped copies of names with escapes */
    step few_steps[FEW]; /* inline storage, enough for almost all paths */
    item few_items[FEW];
};

static inline bool has_at_most_one_match(const step *s) { return s->what == STEP_ITEMS && s->n == 1 && !s->deep; }
#endif
