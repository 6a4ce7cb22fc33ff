/* filter.h: conditions on the attributes of a vector set's members, such as `.year >= 1980 and "noir" in .genres`.
 *
 * An expression is read once and asked of each member. Attributes are the members of a JSON object. One that is missing, null only when it is
 * compared with null, makes the whole condition false. Numbers, and texts that are compared with them, count as numbers.
 */
#ifndef ND_COMMANDS_VSET_FILTER_H
#define ND_COMMANDS_VSET_FILTER_H
#include "base/nd.h"

typedef struct vset_filter vset_filter;
/* NULL: it is none; *rest is where it goes wrong. The text must outlive it. */
vset_filter *vset_filter_read(const nd_arg *text, nd_arg *rest);
void vset_filter_free(vset_filter *f);
bool vset_filter_passes(vset_filter *f, const nd_arg *attributes);
#endif
