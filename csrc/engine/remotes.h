/* remotes.h: the workers of other nodes that have members of this worker's groups, and the messages for them.
 *
 * Messages gather here until Python sends them over the lane (nd_engine_remote_next).
 */
#ifndef ND_REMOTES_H
#define ND_REMOTES_H
#include "engine/dest.h"
#include "engine/engine.h"

/* cffi:begin */
#define ND_REMOTE_COMMANDS 1
#define ND_REMOTE_REPLIES 2
#define ND_REMOTE_MESSAGES 3 /* of channels: csrc/channels/pubsub.c */
typedef struct nd_remote_out {
    uint32_t member, kind; /* for whom, ND_REMOTE_… */
    const uint8_t *p;      /* valid until the next call */
    uint64_t n;
} nd_remote_out;
/* 1 = a message is to be sent, 2 = and there are more, 0 = none. */
int nd_engine_remote_next(nd_engine *e, nd_remote_out *out);
/* cffi:end */

#define REMOTES_MAX 256 /* lanes at a time; a new one takes the place of one that is down */

typedef struct remote_set { /* a bit for each of e->remotes */
    uint64_t words[REMOTES_MAX / 64];
} remote_set;

static inline bool remote_set_has(const remote_set *s, uint32_t i) { return s->words[i / 64] >> i % 64 & 1; }

static inline void remote_set_put(remote_set *s, uint32_t i, bool has)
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

typedef struct mail { /* messages not yet sent, one behind the other */
    bytes b;
    size_t at, closed; /* of b: sent up to at; the message that is open begins at closed */
    list ends;         /* of closed messages */
} mail;

struct remote { /* a member on another node */
    uint32_t member;
    uint32_t first, end; /* the vShards of that worker */
    bool up;
    mail commands, replies, messages;
    bytes begun;   /* of an answer that comes in parts */
    origin origin; /* its commands here, as if they were one client's: its reads wait for its writes */
};

static inline bool remote_has(const remote *r, uint32_t vshard) { return r->first <= vshard && vshard < r->end; }

/* Whether what every node must get once goes to this worker of its node: the one that has our first vShard. */
static inline bool remote_takes_broadcasts(const nd_engine *e, const remote *r)
{
    return remote_has(r, e->vshard_first);
}

remote *remote_of(nd_engine *e, uint32_t member); /* NULL: there are too many */
uint8_t *
mail_item(mail *m,
          size_t n); /* room for an item of n bytes, in the open message or, if that is long enough, in the next one */
void mail_drop(mail *m);
void remote_forget(remote *r); /* the parts of an answer */
/* Room for n bytes in a message of channels to the member; NULL: it cannot be reached, or does not keep up. */
uint8_t *remote_message(nd_engine *e, uint32_t number, size_t n);
bool remote_has_mail(const nd_engine *e);
void remotes_free(nd_engine *e);
#endif
