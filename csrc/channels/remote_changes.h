/* remote_changes.h: changed keys of groups that have no working replica on this node, for client-side caching (tracking.h).
 *
 * While the node has tracking clients, each worker subscribes to the vShards of such groups at their leaders. A leader then sends it
 * every key that changes there, and the worker reports the key as if its own replica had applied the write.
 *
 * Messages may be dropped, so the subscriber renews twice a second, and the leader confirms which of the vShards it leads and how many
 * messages it has sent. Whenever a change may have been missed, clients are told to flush their caches: when the count differs, when a
 * vShard is newly confirmed, and at every tick while one is not confirmed.
 */
#ifndef ND_REMOTE_CHANGES_H
#define ND_REMOTE_CHANGES_H
#include "engine/remotes.h"

/* cffi:begin */
/* Whether any worker of this node has tracking clients. */
int nd_engine_has_trackers(const nd_engine *e);
/* Renews the subscriptions; call every tick while the node has tracking clients. `replicated` lists the groups whose
 * local replica is a member and in contact with a leader. */
void nd_engine_subscribe_changes(nd_engine *e, const uint32_t *replicated, uint32_t n, uint64_t now_us);
/* cffi:end */

/* Kinds of messages between nodes, beside those of pubsub.h. */
enum { REMOTE_CHANGES_SUBSCRIBE = 11, REMOTE_CHANGES_CONFIRM = 12, REMOTE_CHANGES_KEY = 13, REMOTE_CHANGES_ALL = 14 };

typedef struct vshard_set {
    uint64_t words[ND_VSHARDS / 64];
} vshard_set;

typedef struct change_subscriber { /* a remote worker that subscribes to this worker's changes */
    vshard_set vshards;
    uint64_t until_us;  /* when the subscription expires unless it is renewed */
    uint64_t sent;      /* messages, including those that were dropped */
    bool flushed, lost; /* unspecified keys have changed in this turn */
} change_subscriber;

typedef struct change_source { /* a remote worker whose changes this worker subscribes to */
    vshard_set asked, confirmed;
    uint64_t asked_us, confirmed_us;
    uint64_t received;
} change_source;

typedef struct remote_changes { /* one per worker; both arrays are parallel to e->remotes */
    change_subscriber subscribers[REMOTES_MAX];
    change_source sources[REMOTES_MAX];
    remote_set subscribed;
    bool has_pending_flush; /* a subscriber has `flushed` or `lost` */
} remote_changes;

static inline bool remote_changes_has_subscribers(const nd_engine *e)
{
    return remote_set_any(&e->remote_changes->subscribed);
}
/* These notify subscribers that one key has changed, or unspecified keys of a vShard. */
void remote_changes_send_key(nd_engine *e, uint32_t vshard, const nd_arg *key);
void remote_changes_mark_vshard(nd_engine *e, uint32_t vshard, bool flushed);
/* Handles a message of one of the kinds above. Returns false if it is malformed. */
bool remote_changes_receive(nd_engine *e, uint32_t member, uint8_t kind, const nd_arg *name, const nd_arg *message);
void remote_changes_on_link_change(nd_engine *e,
                                   uint32_t number); /* the lane to e->remotes[number] has begun or ended */
void remote_changes_flush(nd_engine *e);             /* before each flush */
void remote_changes_tick(nd_engine *e);              /* ends subscriptions that were not renewed */
#endif
