/* remote_reply.h: a worker's replies to the commands that other nodes have forwarded to it (forward.h).
 *
 * A message has any number of replies: u32 id, u32 vShard, u32 outcome, u32 length, and the bytes for the client, unless
 * the command is retried elsewhere. A reply that is larger than a message is sent in consecutive parts.
 */
#ifndef ND_GROUPS_QUEUES_REMOTE_REPLY_H
#define ND_GROUPS_QUEUES_REMOTE_REPLY_H
#include "engine/engine.h"

#define REPLY_PREFIX 16

enum forward_outcome {
    ANSWERED = 0,
    NOT_LEADER = 1,       /* the receiver did not lead in the sender's term: neither this command nor later ones ran */
    LEADS_NO_MORE = 2,    /* the receiver lost its leadership: this command did not run, but later ones may have */
    TO_BE_CONTINUED = 3,  /* a part of a reply; more parts follow */
    NEEDS_COORDINATOR = 4 /* the request did not run; the bytes are an undeclared key that its script needs, if any */
};

/* Queues a reply for the worker that forwarded the command, in several parts if necessary. */
void forward_reply_with_outcome(nd_engine *e, const dest *to, uint32_t outcome, const uint8_t *p, size_t n);
void forward_reply_to_sender(nd_engine *e, const dest *to, const uint8_t *p, size_t n);
/* Replies NOT_LEADER to the node that forwarded a command, which means that the command did not run. */
void forward_reply_not_leader(nd_engine *e, const dest *to);
/* As forward_reply_not_leader, but the sender's later commands may have run. */
void forward_reply_leadership_lost(nd_engine *e, const dest *to);
/* Returns a transaction or script to the node that forwarded it, which submits it to the coordinator. `found` is an
 * undeclared key that the script needs, or empty. */
void forward_reply_needs_coordinator(nd_engine *e, const dest *to, const nd_arg *found);
#endif
