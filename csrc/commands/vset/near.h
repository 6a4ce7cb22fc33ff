/* near.h: the steps of VSIM, for the two places that run it: on the rows of a set, and on a copy of it (copies.h). */
#ifndef ND_COMMANDS_VSET_NEAR_H
#define ND_COMMANDS_VSET_NEAR_H
#include "commands/vset/filter.h"
#include "commands/vset/vset.h"

#define VSIM_APPROXIMATE_COUNT_MAX 10000 /* a VSIM for more members is exact */

typedef struct vsim {
    const nd_arg *member; /* the member named by ELE, or NULL if `given` holds the query vector */
    float *given;
    uint32_t given_n;
    uint32_t ef; /* EF; 0 = not given */
    vset_target target;
    uint64_t most; /* number of results wanted */
    double least;  /* minimum similarity */
    bool scores, attributes;
    vset_filter *filter;
    const nd_arg *excluded;  /* a member that is left out */
    struct candidate *found; /* a heap, the worst first */
    uint64_t n, cap;
} vsim;

/* Whether a VSIM with these arguments may be answered from a graph. A member that is named like an option may cause a
 * false negative. */
bool vsim_may_approximate(const nd_arg *argv, uint32_t argc);
/* Parses VSIM's arguments. The caller must call vsim_end. */
vsim vsim_begin(nd_cmd *c);
/* Sets the query vector for a set of this format. `member` is the one that ELE names, or NULL. Returns false after an
 * error reply. */
bool vsim_set_target(nd_cmd *c, vsim *s, const vset_form *form, const vset_member *member);
/* Keeps the member if it is among the best so far. */
void vsim_add_candidate(vsim *s, const nd_arg *name, const vset_member *m);
/* Replies with the members that were kept, unless the command was answered, and frees the search. */
void vsim_end(nd_cmd *c, vsim *s);
#endif
