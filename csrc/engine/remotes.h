/* remotes.h: the workers of other nodes that have members of this worker's groups, and the messages for them.
 *
 * Messages gather here until Python sends them over the lane (nd_engine_next_outgoing_message).
 */
#ifndef ND_REMOTES_H
#define ND_REMOTES_H
#include "engine/dest.h"
#include "engine/engine.h"
#include "net/carrier.h"

/* cffi:begin */
#define ND_REMOTE_COMMANDS 1
#define ND_REMOTE_REPLIES 2
#define ND_REMOTE_MESSAGES 3 /* pub/sub messages: csrc/channels/pubsub.c */
typedef struct nd_remote_out {
    uint32_t member, kind; /* the recipient, and ND_REMOTE_… */
    const uint8_t *p;      /* valid until the next call */
    uint64_t n;
} nd_remote_out;
/* Gets the next outgoing message. Returns 0 if there is none, 1 if it is the last, and 2 if more follow. */
int nd_engine_next_outgoing_message(nd_engine *e, nd_remote_out *out);
/* cffi:end */

#define REMOTES_MAX 256 /* most lanes at a time; a new one replaces one that is down */

typedef struct remote_set { /* a bit for each of e->remotes */
    uint64_t words[REMOTES_MAX / 64];
} remote_set;

static inline bool remote_set_has(const remote_set *s, uint32_t i) { return s->words[i / 64] >> i % 64 & 1; }

static inline void remote_set_assign_bit(remote_set *s, uint32_t i, bool has)
{
    s->words[i / 64] = (s->words[i / 64] & ~(1ull << i % 64)) | (uint64_t)has << i % 64;
}

static inline bool remote_set_any(const remote_set *s)
{
    uint64_t any = 0;
    for (uint32_t i = 0; i < REMOTES_MAX / 64; i++)
        any |= s->words[i];
    return any != 0;
}

typedef struct mail { /* unsent messages, concatenated */
    bytes b;
    size_t at, closed; /* offsets in b: the end of what was sent; the start of the open message */
    list ends;         /* end offsets of the closed messages */
} mail;

struct remote { /* a member on another node */
    uint32_t member;
    uint32_t first, end; /* the vShards of that worker */
    bool up;
    bool leaving; /* it is about to close the lane, and so gets no more commands */
    mail commands, replies, messages;
    bytes begun;                /* the parts received so far of a multi-part reply */
    origin origin;              /* orders the member's commands like one client's: its reads wait for its writes */
    const nd_lane *lane;        /* or NULL */
    nd_stream_bytes log, query; /* the lane's streams at the last tick */
    uint64_t moved_ms;          /* when the lane last carried a part of something that takes several ticks */
    drain_rate drain;           /* of remote_backlog */
    uint32_t answered_id;       /* the forwarded command that it answered last */
    uint64_t answered_ms;
};

static inline bool remote_owns_vshard(const remote *r, uint32_t vshard)
{
    return r->first <= vshard && vshard < r->end;
}

/* Whether this remote worker receives our once-per-node messages. It is the one that has our first vShard. */
static inline bool remote_takes_broadcasts(const nd_engine *e, const remote *r)
{
    return remote_owns_vshard(r, e->vshard_first);
}

remote *remote_find_or_add(nd_engine *e, uint32_t member); /* returns NULL if the table is full */
/* Reserves n bytes in the open message, or in a new one if that is full. */
uint8_t *outgoing_reserve(mail *m, size_t n);
void outgoing_clear(mail *m);
void remote_drop_partial_reply(remote *r); /* drops a partly received reply */
/* Reserves n bytes in a pub/sub message to the member. Returns NULL if it is unreachable or too far behind. */
uint8_t *remote_reserve_pubsub_message(nd_engine *e, uint32_t number, size_t n);
bool remote_has_outgoing_messages(const nd_engine *e);
/* Returns the bytes of commands, replies and messages that have yet to reach the member, as far as they are known.
 * Updates r->drain. */
uint64_t remote_backlog(const nd_engine *e, remote *r);
void remotes_observe_lanes(nd_engine *e); /* call at each tick */
/* Returns the latest moved_ms of the vShard's members. Its group's Raft messages may wait behind that traffic. */
uint64_t remotes_moved_ms(const nd_engine *e, uint32_t vshard, uint64_t at_least_ms);
void remotes_free(nd_engine *e);
#endif
