/* deferred.h: commands that wait at the worker that owns their rows, and are later resubmitted as if they had just
 * arrived.
 */
#ifndef ND_DEFERRED_H
#define ND_DEFERRED_H
#include "engine/entry.h"

typedef struct deferred_cmd {
    struct deferred_cmd *next;
    uint64_t until; /* for whoever holds it */
    dest to;
    const nd_cmdrow *row;
    uint32_t vshard, argc, start_ms;
    size_t n;
    uint8_t args[]; /* argc × {u32 length, bytes} */
} deferred_cmd;

/* A copy of the command; NULL: there is no room, and the client was told. */
deferred_cmd *deferred_new(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                           const dest *to);
/* Whether the command's deadline is over: its own worker has told the client that nobody knows what became of it. */
bool deferred_is_late(const nd_engine *e, const deferred_cmd *k);
/* Does the command, or sends it to the node that leads its group by now, unless it is late; and frees it. */
void deferred_go_on(nd_engine *e, deferred_cmd *k);
void deferred_drop(nd_engine *e, deferred_cmd *k);
#endif
