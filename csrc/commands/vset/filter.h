/* filter.h: conditions on the attributes of a vector set's members, such as `.year >= 1980 and "noir" in .genres`.
 *
 * An expression is parsed once and evaluated for each member. Attributes are the members of a JSON object. One that is
 * missing, null only when it is compared with null, makes the whole condition false. Numbers, and texts that are
 * compared with them, count as numbers.
 */
#ifndef ND_COMMANDS_VSET_FILTER_H
#define ND_COMMANDS_VSET_FILTER_H
#include "base/nd.h"

typedef struct vset_filter vset_filter;
/* Parses an expression, whose text must outlive it. Returns NULL on a syntax error, with its position in *rest. */
vset_filter *vset_filter_compile(const nd_arg *text, nd_arg *rest);
void vset_filter_free(vset_filter *f);
bool vset_filter_passes(vset_filter *f, const nd_arg *attributes);
#endif
