/* near.h: the steps of VSIM, for the two places that run it: on the rows of a set, and on a copy of it (copies.h). */
#ifndef ND_COMMANDS_VSET_NEAR_H
#define ND_COMMANDS_VSET_NEAR_H
#include "commands/vset/filter.h"
#include "commands/vset/vset.h"

#define VSIM_APPROXIMATE_COUNT_MAX 10000 /* a VSIM for more members is exact */

typedef struct vsim {
    const nd_arg *member; /* ELE; NULL: `given` has the vector */
    float *given;
    uint32_t given_n;
    uint32_t reach; /* EF; 0 = not named */
    vset_target target;
    uint64_t most; /* how many are wanted */
    double least;  /* how like they must be */
    bool scores, attributes;
    vset_filter *filter;
    const nd_arg *but;  /* a member that is left out */
    struct near *found; /* a heap, the worst first */
    uint64_t n, cap;
} vsim;

/* Whether a VSIM with these arguments may be answered from a graph. A member that is named like an option may make it say no. */
bool vsim_may_approximate(const nd_arg *argv, uint32_t argc);
/* Reads the arguments. vsim_end has to follow. */
vsim vsim_begin(nd_cmd *c);
/* Sets the target for a set of this form. member: the one that ELE names, or NULL. False: the command was answered. */
bool vsim_aim(nd_cmd *c, vsim *s, const vset_form *form, const vset_member *member);
/* Keeps the member if it is among the best so far. */
void vsim_offer(vsim *s, const nd_arg *name, const vset_member *m);
/* Replies with the members that were kept, unless the command was answered, and frees the search. */
void vsim_end(nd_cmd *c, vsim *s);
#endif
