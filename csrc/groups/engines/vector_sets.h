/* vector_sets.h: offloads VSIM (similarity search) on large vector sets to a separate vector process
 * (commands/vset/copies.h), so that it does not block the worker.
 *
 * The first VSIM on a large set makes the worker track the set: its members are copied to the process a few at a time,
 * and every change is sent as it is applied. Once the copy is complete, a VSIM is sent on the same stream at the moment
 * when it would have run, so it sees all earlier writes and no later ones. Until then, and in transactions and scripts,
 * VSIM runs on the worker's rows.
 */
#ifndef ND_VECTOR_SETS_H
#define ND_VECTOR_SETS_H
#include "engine/group.h"
#include "groups/requests/request.h"

/* cffi:begin */
/* Sets the minimum number of members for a set to be copied to the vector process. 0, the default, means never. */
void nd_engine_vsets_set_min_members(nd_engine *e, uint64_t members);
/* Starts copying the set to the vector process, as a VSIM would. Returns false if the set does not qualify, for example
 * because it is small. */
bool nd_engine_vsets_start_copy(nd_engine *e, const uint8_t *key, uint32_t len);
/* Whether there are new messages or set members to send to the vector process since the last call. */
bool nd_engine_vsets_has_output(nd_engine *e);
/* Returns in *p and *n the next messages for the vector process, valid until the next call into the engine. The result
 * is true if more remains to be copied. */
bool nd_engine_vsets_next_messages(nd_engine *e, const uint8_t **p, uint64_t *n);
/* Handles messages from the vector process, and delivers the replies in them to the clients. */
void nd_engine_vsets_handle_replies(nd_engine *e, const uint8_t *p, uint64_t n, uint64_t now_us);
/* Handles the death of the vector process. The worker answers the pending queries itself, and the next
 * nd_engine_vsets_next_messages starts copying all sets again. */
void nd_engine_vsets_process_died(nd_engine *e, uint64_t now_us);
uint32_t nd_engine_vsets_tracked_count(const nd_engine *e);
bool nd_engine_vsets_has_pending_queries(const nd_engine *e); /* whether a query awaits the vector process's reply */
/* cffi:end */

typedef struct followed_set followed_set;
typedef struct vset_asked vset_asked;

typedef struct vector_sets { /* one per worker */
    followed_set *in_vshard[ND_VSHARDS];
    uint32_t n, uncopied;
    uint64_t members_min;
    uint64_t clock; /* logical clock, advanced whenever a tracked set changes or a copy of one begins */
    vset_asked *first, *last;
    nd_reply out;
    bool due;
} vector_sets;

void vector_sets_free(nd_engine *e);
/* Whether the vector process can answer this VSIM. If not, the call may start copying the set to that process. */
bool vector_sets_can_answer(nd_engine *e, uint32_t vshard, const nd_arg *argv, uint32_t argc, int64_t now_ms);
/* Sends a VSIM to the vector process if that process can answer it, and group g is NULL or has a valid leader lease.
 * Returns false if the worker must run the command itself. */
bool vector_sets_query(nd_engine *e, const group *g, const vshard_request *req, int64_t now_ms);
/* Hooks that changes.c calls so that changes to vector sets reach the vector process. For a write, vector_sets_on_write_command
 * is called after vector_sets_key_changed. */
void vector_sets_key_changed(nd_engine *e, uint32_t vshard, const nd_arg *key);
void vector_sets_on_write_command(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv,
                                  uint32_t argc);
void vector_sets_vshard_changed(nd_engine *e, uint32_t vshard, bool replaced);
#endif
