/* peer.h: commands for, and from, the other workers of the node. */
#ifndef ND_PEER_H
#define ND_PEER_H
#include "clients/backpressure.h"
#include "groups/requests/request.h"

struct peer {       /* one for each other worker */
    bytes commands; /* commands for the peer that are not yet in the ring */
    bytes replies;  /* replies for the peer; those from replies_at on are not yet in the ring */
    bytes waiting;  /* the peer's commands that are held back by backpressure, from waiting_at on */
    size_t replies_at, waiting_at;
    uint32_t waiting_n;
    bool has_unpublished;   /* a command went straight into the ring, and the peer cannot see it yet */
    uint32_t commands_ms;   /* when the first of `commands` was added */
    uint32_t received_ms;   /* the same for the peer's message that is being read */
    uint64_t replied_ms;    /* when replies last went into the ring */
    const dest *repeatable; /* of the peer's read that is running, if its reply may be withheld */
};

size_t peer_command_bytes(const nd_arg *argv, uint32_t argc);
void peer_forward(nd_engine *e, uint32_t worker, const vshard_request *req);
void peer_reply(nd_engine *e, const dest *to, const uint8_t *p, size_t n);
void peers_poll(nd_engine *e, uint32_t rung);
void peers_serve_queued_commands(nd_engine *e); /* runs held-back commands while there is room */
bool peers_have_unsent_commands(const nd_engine *e);
void peers_send(nd_engine *e);  /* puts all output for other workers into the rings, and wakes them */
bool peers_flush(nd_engine *e); /* sends and prepares to sleep; returns true if there is new work, so poll again */
void peers_report_progress(nd_engine *e); /* for the other workers' commands that wait here (clients/progress.h) */
/* Whether a notice that was sent in time may still be in a ring, as after a stall. Its sender counts on a new deadline, so
 * no command may time out yet. */
bool peers_may_have_unread_notices(const nd_engine *e);
/* Call it between reading a client's bytes and running them: takes in the messages and invalidations that precede them. */
void peers_read_preceding_messages(nd_engine *e);
void peers_free(nd_engine *e);
#endif
