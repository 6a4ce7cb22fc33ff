/* ringset.h: all ring ends of one process: messages of any size, fair reading, wake-ups by eventfd ("bells"), and what
 * happens when a peer dies.
 *
 * One loop turn: nd_ringset_wake; nd_ringset_peer_event until 0 (fail what was in flight to a changed generation);
 * nd_ringset_next until 0 or until the turn's share is used up, pushing answers; nd_ringset_publish_all once;
 * nd_ringset_sleep, and only if it says 1 wait for the bell (0: run another turn).
 *
 * A message above ND_RING_RECORD_BYTES_MAX travels as several records and is put together here: delivered whole or not
 * at all. Messages that a full ring cannot take wait in the peer's overflow queue, in order and bounded; a consumer
 * that makes room wakes the producer. Every message is for the peer's generation at the time of the push: if the peer
 * dies, the event comes, everything pushed before it is dropped or was delivered to the dead one, everything pushed
 * after it is for the new one. All functions belong to one thread. Memory is allocated on opening, for overflow, and
 * for messages of several records.
 */
#ifndef ND_RINGSET_H
#define ND_RINGSET_H
#include "base/nd.h"
#include "base/ring.h"
#include "base/shm.h"

/* cffi:begin */
#define ND_RING_MESSAGE_BYTES_MAX 536870912 /* as large as a reply that Redis's clients accept */

typedef struct nd_ringset nd_ringset;

typedef struct nd_ring_msg {
    uint8_t type;        /* 1..255, chosen by the sender */
    uint32_t generation; /* the sender's generation */
    uint32_t len;
    uint64_t request_id;
    const uint8_t *data; /* valid until the next call of next, publish_all, sleep or peer_event */
} nd_ring_msg;

typedef struct nd_peer_event {
    uint32_t peer;
    uint32_t state;             /* the current ND_PROC_… */
    uint64_t generation;        /* the current generation */
    uint64_t generation_before; /* if it differs, the process died and requests in flight get no reply */
} nd_peer_event;

/* bells[i] = eventfd of process i (copied, not owned). overflow_bytes_max: per peer; one message is always taken into an
 * empty queue, however large. 0, -EINVAL or -ENOMEM. The mapping must outlive the set. */
int nd_ringset_open(nd_shm *shm, uint32_t self, const int *bells, uint64_t overflow_bytes_max, nd_ringset **out);
void nd_ringset_close(nd_ringset *set);
uint64_t nd_ringset_generation(const nd_ringset *set); /* returns this process's generation */
int nd_ringset_wakeup_fd(const nd_ringset *set);       /* the descriptor to wait for */

/* Sends a copy of the concatenated iov[0..n); type > 0. Returns 1, 0 if the ring and its overflow queue are full (reply
 * -OVERLOAD), -EHOSTDOWN if the peer is down, or -EMSGSIZE. */
int nd_ringset_push(nd_ringset *set, uint32_t peer, uint8_t type, uint64_t request_id, const nd_arg *iov, uint32_t n);
/* Call once per turn. Moves overflow into the rings, publishes all pushed messages and wakes sleeping peers. Returns
 * how many were woken. */
int nd_ringset_publish_all(nd_ringset *set);
/* Reads the next message. 1 = *peer and *msg filled; 0 = nothing left to read now; -EBADMSG = corrupt ring from *peer,
 * fenced until that process or this one restarts. The caller should exit, since nothing else would end the requests in
 * flight. */
int nd_ringset_next(nd_ringset *set, uint32_t *peer, nd_ring_msg *msg);
int nd_ringset_has_unread(const nd_ringset *set); /* 1 = nd_ringset_next has something to do */
/* Prepares to sleep. Returns 1 if the caller may wait for its eventfd, or 0 if there is new work. */
int nd_ringset_sleep(nd_ringset *set);
/* Call after waiting and before reading, so that peers stop signalling. `rung`: the eventfd was readable, and is
 * cleared. */
void nd_ringset_wake(nd_ringset *set, int rung);
/* Gets the next change of a peer's state. 1 = *ev filled; 0 = no (more) changes; -ESTALE = this process itself was
 * declared dead: exit. */
int nd_ringset_peer_event(nd_ringset *set, nd_peer_event *ev);
/* The peer's last seen state, and the bytes in its overflow queue. While there are any, the peer signals free space. */
uint32_t nd_ringset_peer_state(const nd_ringset *set, uint32_t peer);
uint64_t nd_ringset_queued_bytes(const nd_ringset *set, uint32_t peer);
/* cffi:end */
#endif
