/* forward.h: forwards commands of clients that cannot follow redirects, for groups whose leader is on another node or
 * not yet elected.
 *
 * The worker that holds a replica queues these commands and sends them over its peer connection to the
 * leader's worker; replies return the same way. Each command carries the term in which the sender knows the leader, and
 * the number of vShards (key partitions) that it believes the group has. A receiver that does not lead such a group in
 * that term rejects the command unexecuted, and it is sent again. So none runs twice. No command waits for another's
 * reply, since their order does not matter (turn/pipeline.h). Commands for a group without a leader wait until there is
 * one, or until shortly before their deadline.
 *
 * When the connection breaks or another leader is known, the writes in flight are in doubt. The sender asks the present
 * leader about each one's tag (questions.h). A write that has a receipt gets its reply.
 * One without is sent again under a new tag, unless the leader's receipts are younger than it; then it gets UNKNOWN.
 *
 * Only the client's node sends a write to another leader, since no other knows whether the client still waits. So a
 * leader returns a write that needs the coordinator.
 *
 * A worker whose connection to the leader is down asks another member to relay the commands. That member relays only
 * while it is connected to the leader itself, and returns the commands that it could not deliver.
 */
#ifndef ND_FORWARD_H
#define ND_FORWARD_H
#include "engine/group.h"
#include "engine/remotes.h"
#include "groups/queues/remote_reply.h"
#include "groups/requests/request.h"

/* cffi:begin */
/* Records that the remote worker `member` owns the vShards from `first` up to `end`. The default is all vShards. */
void nd_engine_set_remote_vshards(nd_engine *e, uint32_t member, uint32_t first, uint32_t end);
/* Records that the connection to the remote worker is up (1) or down (0). Messages are sent only while it is up. */
void nd_engine_set_remote_connected(nd_engine *e, uint32_t member, uint32_t up);
/* Sends no more commands to the remote worker until its connection changes, because it is shutting down. */
void nd_engine_set_remote_leaving(nd_engine *e, uint32_t member);
/* Returns 1 if a command that was sent to the remote worker has no reply yet. */
int nd_engine_awaits_remote(nd_engine *e, uint32_t member);
/* Returns 1 if commands that were waiting for a leader have resumed since the last call, so that the event loop must
 * run another iteration. */
int nd_engine_forwarding_resumed(nd_engine *e);
/* cffi:end */

#define FORWARD_PREFIX_BYTES 20 /* the header of a command in a message */
#define FORWARD_RELAYED 1       /* flags in its last byte: the receiver should relay the command to the leader */
#define FORWARD_TAGGED 2        /* a tag follows the header */

enum forward_state { FORWARD_QUEUED, FORWARD_SENT, FORWARD_IN_DOUBT };

typedef struct forward_cmd {
    struct forward_cmd *next;
    enum forward_state state;
    /* These describe its latest sending. */
    uint32_t id;
    uint32_t member, leader; /* its receiver, and the leader as far as it was known */
    uint64_t term;
    uint64_t tag; /* 0 if it gets no receipt */
    uint64_t sent_us;
    uint64_t refused_ms; /* since when every member that was asked has refused it, or 0 */
    bool is_step;
    bool has_question; /* it is in doubt, and a question about it is under way */
    stored_request req;
} forward_cmd;

void forward_init(nd_engine *e);
void forward_enqueue(nd_engine *e, group *g, const vshard_request *req);
typedef struct doubtful_write { /* one that this worker has proposed, with a tag of its own, before it lost the group */
    uint64_t tag, sent_us;
} doubtful_write;
void forward_enqueue_in_doubt(nd_engine *e, group *g, const vshard_request *req, const doubtful_write *write);
/* Requeues, for the next leader, the commands of a batch that the log has declined or another leader has overwritten.
 * Commands from other nodes go back to their senders with this outcome. The caller must dispatch them afterwards. */
void forward_requeue_batch(nd_engine *e, const batch *b, enum forward_outcome outcome);
/* Queues for the group's new leader a command that did not run because leadership changed. The client gets an error
 * instead if it follows redirects itself. A command from another node goes back to its sender. */
void forward_to_new_leader(nd_engine *e, group *g, const vshard_request *req);
/* Resets the time budget that commands from other nodes share in each event-loop iteration (clients/turn_time.h), and
 * resumes the commands that were queued because it was used up. */
void forward_reset_time_budget(nd_engine *e);
/* Sends the group's queued commands to its leader, or runs them here, if that has become possible. */
void forward_dispatch(nd_engine *e, group *g);
void forward_dispatch_all(nd_engine *e);
/* Divides the parent group's queued commands between the parent and the new child group after a split. Unsent commands
 * from other nodes are rejected. */
void forward_on_group_split(nd_engine *e, group *parent, group *child);
/* Runs, relays or rejects a command from another node. `prefix` is the command's header in the message. */
void forward_serve_command(nd_engine *e, const vshard_request *req, const uint8_t *prefix);
/* Takes the reply at offset *at of a message, and advances *at. Returns false if it is malformed. */
bool forward_handle_reply(nd_engine *e, remote *from, const uint8_t *p, size_t n, size_t *at);
/* Takes the reply to a question about a write in doubt. */
void forward_take_answer(nd_engine *e, const dest *to, const uint8_t *p, size_t n);
void forward_time_out_commands(nd_engine *e, uint32_t now_ms);
void forward_free(nd_engine *e);
/* Returns a MOVED error naming the group's leader, or CLUSTERDOWN if there is no leader or the command has no key. */
const char *not_leader_error(nd_engine *e, const group *g, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                             bool tls, char text[MOVED_BYTES]);

/* Whether a whole-group command, such as FLUSHALL, expects vShards that a split has taken from the group. */
static inline bool split_outdates_command(const group *g, const nd_cmdrow *row, const dest *to)
{
    return (row->flags & ND_CMD_GROUP_ALL) && to->end > g->last + 1;
}

/* Rejects, without running it, a whole-group command (such as FLUSHALL) that was addressed to the group's range from
 * before a split. The reply is "-SPLIT end", where `end` is the first vShard after the group's new range. A forwarded
 * command is returned to its sender instead. */
void split_refuse_outdated_command(nd_engine *e, const group *g, const dest *to);
#endif
