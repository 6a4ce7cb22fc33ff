/* forward.h: forwards commands of clients that cannot follow redirects, for groups whose leader is on another node or
 * not yet elected.
 *
 * The worker that holds a replica queues these commands in order and sends them over its lane to the leader's worker;
 * replies return the same way. Each command carries the term in which the sender knows the leader, and the size that it
 * believes the group has. A receiver that does not lead such a group in that term
 * rejects it unexecuted, and it is sent again ahead of all later commands. So a client's commands
 * keep their order, and none runs twice. A write that is in flight when the lane breaks gets UNKNOWN. Commands for a
 * group without a leader wait until there is one, or until shortly before their deadline.
 *
 * A worker whose lane to the leader is down asks another member to relay the commands. That member relays only while it
 * has a lane to the leader itself, and returns the commands that it could not deliver.
 */
#ifndef ND_FORWARD_H
#define ND_FORWARD_H
#include "engine/remotes.h"
#include "groups/batch.h"

/* cffi:begin */
/* The vShards of the worker at the end of this lane, from `first` up to `end`. At first it is taken to have all. */
void nd_engine_remote_range(nd_engine *e, uint32_t member, uint32_t first, uint32_t end);
/* The lane to the member stands (1) or ended (0): only then is it sent something. */
void nd_engine_remote_up(nd_engine *e, uint32_t member, uint32_t up);
/* A message that the member sent; reads in it see `stamp`. ND_TURN_PROPOSE or 0; -EBADMSG: it is not one, and what came before
 * the bad part was done. A flush has to follow. */
int nd_engine_remote_take(nd_engine *e, uint32_t member, uint32_t kind, const uint8_t *p, uint64_t n, uint64_t now_us,
                          uint64_t stamp);
/* 1 = commands that waited for a leader went on since the last call: a turn has to follow. */
int nd_engine_went_on(nd_engine *e);
/* cffi:end */

typedef struct forward_cmd {
    struct forward_cmd *next;
    dest to;
    const nd_cmdrow *row;
    uint32_t id, vshard, argc, start_ms;
    bool sent;
    size_t n;
    uint8_t args[]; /* argc × {u32 length, bytes} */
} forward_cmd;

void forward_keep(nd_engine *e, group *g, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                  const dest *to);
/* The log took nothing of the batch, as the group is handed over: its commands go behind those returned before, and before those
 * kept since. Clients that cannot wait are told the text. forward_look has to follow. */
void forward_return(nd_engine *e, group *g, const batch *b, const char *text);
/* Nothing was done of a command that was under way, as the group has another leader, who may do it. Its client is told so if it
 * cannot wait, or has sent more meanwhile: that may be done already. */
void forward_depose(nd_engine *e, group *g, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                    const dest *to);
/* Commands from other nodes share one time budget (clients/turn_time.h). Those beyond it were kept, and go on now. */
void forward_next_turn(nd_engine *e);
void forward_look(nd_engine *e, group *g); /* the group may have a leader now: send what waits */
/* Tells the node that sent a command that nothing was done of it. */
void forward_refuse(nd_engine *e, const dest *to);
/* The child takes over the commands for its vShards. Those of other nodes are given back. In both groups nothing more is
 * sent until all commands that are out have their replies. */
void forward_split(nd_engine *e, group *parent, group *child);
void forward_reply(nd_engine *e, const dest *to, const uint8_t *p, size_t n);
void forward_expire(nd_engine *e, uint32_t now_ms);
void forward_free(nd_engine *e);
#endif
