/* topics.h: the table of channels and patterns, with their numbers of subscribers on all workers and nodes.
 * Only the files behind pubsub.h use it. pubsub.c describes the messages. */
#ifndef ND_TOPICS_H
#define ND_TOPICS_H

#include <string.h>

#include "channels/pubsub.h"
#include "engine/entry.h"
#include "engine/remotes.h"

#define MESSAGE_BYTES 9

struct topic {
    topic *next; /* next topic in the hash bucket */
    uint64_t hash;
    list here;                  /* the subscribed connections of this worker */
    list places;                /* for each connection in `here`, this topic's index in its subscriptions */
    uint32_t pattern_place;     /* a pattern's index in pubsub.patterns */
    uint32_t others;            /* subscribers of all other workers, with those that these know of on other nodes */
    uint32_t *counts;           /* by worker: its own subscribers; then by worker: those that it knows on other nodes */
    uint32_t away;              /* subscribers that other nodes have reported to this worker */
    uint32_t *remote, remote_n; /* remote subscriber counts, by index in e->remotes */
    uint8_t kind;
    uint32_t len;
    uint8_t name[];
};

/* Returns NULL if nobody subscribes to the topic. */
topic *find_topic(const pubsub *p, uint8_t kind, const nd_arg *name);
topic *find_or_add_topic(nd_engine *e, uint8_t kind, const nd_arg *name);
/* Frees the topic if it has no subscriber on any node. */
void drop_topic_if_unused(nd_engine *e, topic *t);
/* Tells the other workers and nodes that this worker's subscribers have changed. */
void send_topic_counts(nd_engine *e, const topic *t);
/* These two take counts from a worker and from a node. They return false for a malformed message. */
bool handle_topic_counts(nd_engine *e, uint32_t worker, const uint8_t *p, size_t n);
bool handle_remote_count(nd_engine *e, uint32_t member, const nd_arg *name, const nd_arg *message);
/* Forgets the subscribers of a dead worker. */
void topics_forget_worker(nd_engine *e, uint32_t worker);
void topics_free(pubsub *p);

static inline nd_arg topic_name(const topic *t) { return (nd_arg){t->name, t->len}; }

static inline uint64_t total_subscribers(const topic *t) { return (uint64_t)t->here.n + t->others + t->away; }

static inline size_t message_size(const nd_arg *name, const nd_arg *message)
{
    return MESSAGE_BYTES + name->len + message->len;
}

static inline void put_message(uint8_t *p, uint8_t kind, const nd_arg *name, const nd_arg *message)
{
    p[0] = kind;
    put32(p + 1, name->len);
    put32(p + 5, message->len);
    memcpy(p + MESSAGE_BYTES, name->ptr, name->len);
    memcpy(p + MESSAGE_BYTES + name->len, message->ptr, message->len);
}

/* Returns the member's index in e->remotes, or e->remotes_n if it is unknown. */
static inline uint32_t remote_index_of_member(const nd_engine *e, uint32_t member)
{
    uint32_t i = 0;
    while (i < e->remotes_n && e->remotes[i].member != member)
        i++;
    return i;
}

#endif
