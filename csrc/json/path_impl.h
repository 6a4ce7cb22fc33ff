/* path_impl.h: a path as its steps; for path.c, which reads them, and find.c, which goes them. */
#ifndef ND_PATH_IMPL_H
#define ND_PATH_IMPL_H
#include "json/path.h"
#include "json/regex.h"

#define NONE UINT32_MAX

typedef struct item { /* of a step: a name, or an index where that is NULL */
    nd_arg name;
    int64_t index;
} item;

typedef struct step {
    enum { STEP_ITEMS, STEP_SLICE, STEP_ALL, STEP_FILTER } what;
    bool deep;         /* also below, at any depth */
    uint32_t next;     /* NONE = it is the last one */
    uint32_t first, n; /* its items; of a filter the first is its term */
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
    TERM_VALUE,   /* a: where it is in `values` */
    TERM_CURRENT, /* a path from the value that is looked at; a: its first step or NONE */
    TERM_ROOT,    /* from the document */
} term_kind;

typedef struct term {
    term_kind what;
    uint32_t a, b;
    json_regex *pattern; /* of a string in the path behind =~ */
} term;

#define FEW 6

struct json_path {
    bool old;
    uint32_t first; /* step */
    step *steps;
    item *items;
    term *terms;
    uint32_t steps_n, steps_cap, items_n, items_cap, terms_n, terms_cap;
    json_bytes values;   /* of filters */
    uint8_t *names;      /* those with escapes, without them */
    step few_steps[FEW]; /* almost all paths have no more */
    item few_items[FEW];
};

static inline bool leads_to_one(const step *s) { return s->what == STEP_ITEMS && s->n == 1 && !s->deep; }
#endif
