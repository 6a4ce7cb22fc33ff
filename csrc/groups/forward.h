/* forward.h: commands of clients that cannot follow a redirection, for groups that are led on another node, or by nobody now.
 *
 * The worker that holds a replica keeps such commands, in order, and sends them to the leader's worker over the lane between
 * the two; the answers come back the same way. A command names the term in which its sender knows the leader: who does not
 * lead in that term does nothing with it and says so, then it is sent again, behind none that came later. So a client's
 * commands keep their order, and none is done twice. A command that was sent when the lane ends is answered UNKNOWN if it
 * writes. A group without a leader delays commands until it has one, or until shortly before their deadline.
 * A worker whose lane to the leader is down asks another member to pass the commands on. That one does it only while it has a
 * lane to the leader itself, and gives back what it could not get done.
 */
#ifndef ND_FORWARD_H
#define ND_FORWARD_H
#include "engine/remotes.h"
#include "groups/batch.h"

/* cffi:begin */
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
void forward_look(nd_engine *e, group *g); /* the group may have a leader now: send what waits */
void forward_reply(nd_engine *e, const dest *to, const uint8_t *p, size_t n);
void forward_expire(nd_engine *e, uint32_t now_ms);
void forward_free(nd_engine *e);
#endif
