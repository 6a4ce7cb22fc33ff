/* pubsub.h: publishes messages to the subscribers of channels, patterns and shard channels.
 *
 * Each worker knows its own subscribers, and every other worker's count for each topic. So PUBLISH replies at once,
 * and a message goes only to the workers that need it. A subscription is confirmed when all workers know of it.
 * Within a node, a message arrives after those whose command was answered before it was sent (inbox.h).
 *
 * In a cluster, every message goes to all nodes. Nodes exchange their counts asynchronously, which affects only the
 * reported numbers. On a worker's own port, PUBSUB reports only that worker's share, because cluster clients add up
 * the replies of all workers.
 *
 * Messages are not stored. A subscriber that reads too slowly is closed (PUBSUB_BYTES_MAX), and messages for a
 * hung worker are dropped (publishers.h). A restarted worker gets the others' counts again.
 */
#ifndef ND_PUBSUB_H
#define ND_PUBSUB_H
#include "channels/inbox.h"
#include "clients/conn.h"
#include "engine/remotes.h"

#define PUBSUB_BYTES_MAX 33554432      /* most unsent bytes for one subscriber */
#define PUBSUB_ACKNOWLEDGE_BYTES 65536 /* a worker acknowledges another's messages when it has taken this much */

enum { PUBSUB_CHANNEL = 0, PUBSUB_PATTERN = 1, PUBSUB_SHARD = 2, PUBSUB_KINDS = 3, PUBSUB_TOPIC = 10 };
enum { PUBSUB_MONITOR = 3, PUBSUB_ALL_KINDS = 4 }; /* MONITOR stays within the node (monitor.h) */

/* cffi:begin */
/* Call when the lane to a member opens, to send it this worker's counts, or closes, to forget its counts. */
void nd_engine_pubsub_link_changed(nd_engine *e, uint32_t member, uint32_t up);
/* Publishes a message of the server's own on all nodes. */
void nd_engine_publish(nd_engine *e, const uint8_t *channel, uint32_t channel_len, const uint8_t *message,
                       uint32_t len);
/* cffi:end */

typedef struct topic topic;
typedef struct pubsub_peer {  /* one for each other worker */
    uint64_t acknowledged;    /* our last subscription change that the worker has acknowledged */
    uint64_t to_acknowledge;  /* the worker's last subscription change, if we have yet to acknowledge it; or 0 */
    uint64_t bytes_in_flight; /* of messages in the ring, or taken by the worker and not yet acknowledged */
    uint64_t bytes_taken;     /* of the worker's messages, since our last acknowledgement */
    bytes changes, messages;  /* outgoing bytes that are not yet in the ring */
} pubsub_peer;

typedef struct pubsub { /* one per worker */
    pubsub_peer *peers;
    topic **buckets;
    uint32_t cap, n;
    topic **patterns;
    uint32_t patterns_n, patterns_cap;
    uint64_t announced;        /* number of the last change that was sent to the other workers */
    uint64_t acknowledged;     /* number of the last change that all have acknowledged */
    list waiting;              /* connections whose output waits for an acknowledgement */
    remote_set outdated_nodes; /* other nodes that need all counts again */
    uint64_t subscriptions;    /* number of subscriptions of this worker's connections */
    bool collects;             /* the rings are being read: messages for subscribers here go into the inbox */
    inbox inbox;
    nd_reply message;
    bool monitored; /* the node has a MONITOR client */
    bytes called;   /* MONITOR lines for the commands that scripts have called */
    size_t ended;   /* bytes of `called` that belong to finished scripts */
    /* Handles another node's message for wait_queue.c. Returns false if it is malformed. */
    bool (*hear_lines)(nd_engine *e, uint32_t member, uint8_t kind, const nd_arg *key, const nd_arg *message);
} pubsub;

/* Runs a command with the flag PUBSUB, on an idle connection. */
void pubsub_run_client_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
/* PUBLISH, SPUBLISH and PUBSUB … need no connection: transactions run them too. */
void pubsub_run_connectionless_command(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                                       nd_reply *reply);
/* Publishes a message of the server's own on all nodes. */
void pubsub_publish_internal(nd_engine *e, const nd_arg *channel, const nd_arg *message);
/* Returns the number that PUBLISH or SPUBLISH would reply. */
int64_t pubsub_count_receivers(const nd_engine *e, const nd_cmdrow *row, const nd_arg *channel);
/* Sends formatted lines to the node's MONITOR clients. */
void pubsub_send_monitor_lines(nd_engine *e, const nd_arg *lines);
bool pubsub_needs_connection(const nd_cmdrow *row);
/* Restricts the commands of subscribers and monitors. Returns false if the command has been answered here. */
bool pubsub_mode_allows_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
void pubsub_count_subscriptions(const conn *c, uint32_t n[PUBSUB_ALL_KINDS]);
void pubsub_drop_subscriptions(nd_engine *e, conn *c); /* ends its subscriptions */
/* Whether the connection's user may have all its subscriptions, including MONITOR. */
bool pubsub_acl_allows_subscriptions(const nd_engine *e, const conn *c);
/* Whether the output must wait until all workers know of the subscription. The connection is flushed then. */
bool pubsub_delays_output(nd_engine *e, conn *c);
void pubsub_tick(nd_engine *e); /* every 100 ms or so */
void pubsub_free(nd_engine *e);

/* Handles another node's messages, including those of wait_queue.h. Returns false if they are malformed. */
bool pubsub_receive_remote(nd_engine *e, uint32_t member, const uint8_t *p, size_t n);
/* Sends a message to one member. Returns false if it is unreachable or overloaded. */
bool pubsub_send_to_member(nd_engine *e, uint32_t member, uint8_t kind, const nd_arg *name, const nd_arg *message);

/* Messages between workers, called from peer.c. */
void pubsub_send_to_worker(nd_engine *e, uint32_t worker);
bool pubsub_receive_from_worker(nd_engine *e, uint32_t worker, uint8_t type, const uint8_t *p, size_t n);
/* Call these before and after reading the rings. The second delivers the messages that came in between. */
static inline void pubsub_begin_buffering_messages(pubsub *p) { p->collects = true; }
void pubsub_deliver_inbox(nd_engine *e);
void pubsub_peer_died(nd_engine *e, uint32_t worker);
void pubsub_peer_started(nd_engine *e, uint32_t worker); /* sends all counts to a worker that has started */
#endif
