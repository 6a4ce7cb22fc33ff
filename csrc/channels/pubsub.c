/* pubsub.c: see pubsub.h. Messages between workers (little-endian, unaligned, any number of items in one):
 *
 *   MSG_TOPICS   u64 number of the change, u8 kind, u32 subscribers, u32 those on other nodes, u32 length, name
 *   MSG_HEARD    u64 number of the last change taken in, or 0; u64 bytes of messages taken since the last MSG_HEARD
 *   MSG_PUBLISH  u64 time (inbox.h; not between nodes), u8 kind (channel or shard channel; between nodes also those of wait_queue.h and remote_changes.h), u32 length, u32 length, name, message
 *
 * and between nodes also PUBSUB_TOPIC, whose message is u8 kind of the name, u32 sender, u32 its subscribers. Kind
 * RESET_COUNTS: forget what the sender has reported.
 */
#include "channels/pubsub.h"

#include <string.h>

#include "base/clock.h"
#include "base/slot.h"
#include "channels/remote_changes.h"
#include "channels/subscriptions.h"
#include "channels/topics.h"
#include "clients/backpressure.h"
#include "clients/clients.h"
#include "clients/key_names.h"
#include "commands/cmd_util.h"
#include "engine/entry.h"
#include "engine/remotes.h"

#define TIME_BYTES 8

/* ---- publishing ---- */

/* Skips the subscribers that may not see the name of `key`, which the message is about. */
static void send_to_subscribers(nd_engine *e, const list *to, const nd_arg *key, nd_reply *message)
{
    for (uint32_t i = 0; i < to->n; i++) {
        conn *c = e->conns[to->v[i]];
        if (c->cut || !key_name_is_visible(c->user, key))
            continue;
        if (message->buf[0] != '+')
            message->buf[0] = c->resp == 3 ? '>' : '*';
        conn_send_push_message(e, c, message->buf, message->len);
        c->cut = c->out.len - c->sent + c->late.len > PUBSUB_BYTES_MAX + (size_t)message->len;
    }
}

static void format_message(nd_reply *r, const char *word, const topic *pattern, const nd_arg *name,
                           const nd_arg *message)
{
    r->len = 0;
    r->resp = 2;
    write_push_header(r, pattern ? 4 : 3);
    nd_reply_bulk(r, word, strlen(word));
    if (pattern)
        nd_reply_bulk(r, pattern->name, pattern->len);
    nd_reply_bulk(r, name->ptr, name->len);
    nd_reply_bulk(r, message->ptr, message->len);
}

/* Delivers a message to this worker's subscribers. */
static void publish_locally(nd_engine *e, uint8_t kind, const nd_arg *name, const nd_arg *message)
{
    nd_reply *r = &e->pubsub->message;
    topic *t = find_topic(e->pubsub, kind, name);
    const nd_arg key = key_name_in_event(name, message);
    if (t && t->here.n && kind == PUBSUB_MONITOR) {
        r->len = 0;
        nd_reply_raw(r, message->ptr, message->len);
        send_to_subscribers(e, &t->here, &key, r);
    } else if (t && t->here.n) {
        format_message(r, kind == PUBSUB_SHARD ? "smessage" : "message", NULL, name, message);
        send_to_subscribers(e, &t->here, &key, r);
    }
    for (uint32_t i = 0; kind == PUBSUB_CHANNEL && i < e->pubsub->patterns_n; i++) {
        t = e->pubsub->patterns[i];
        if (t->here.n && cmd_glob(t->name, t->len, name->ptr, name->len)) {
            format_message(r, "pmessage", t, name, message);
            send_to_subscribers(e, &t->here, &key, r);
        }
    }
}

static void publish_to_worker(nd_engine *e, uint32_t worker, uint64_t now_ns, uint8_t kind, const nd_arg *name,
                              const nd_arg *message)
{
    bytes *b = &e->pubsub->peers[worker].messages;
    size_t n = TIME_BYTES + message_size(name, message);
    if (b->len && b->len + n > e->cfg.forward_bytes_max)
        return; /* the worker is overloaded, so its subscribers miss the message */
    uint8_t *p = bytes_reserve(b, n);
    put64(p, now_ns);
    put_message(p + TIME_BYTES, kind, name, message);
    b->len += n;
}

static bool worker_has_subscribers(const nd_engine *e, uint32_t worker, const topic *t, uint8_t kind,
                                   const nd_arg *name)
{
    if (t && t->counts[worker])
        return true;
    for (uint32_t i = 0; kind == PUBSUB_CHANNEL && i < e->pubsub->patterns_n; i++) {
        const topic *p = e->pubsub->patterns[i];
        if (p->counts[worker] && cmd_glob(p->name, p->len, name->ptr, name->len))
            return true;
    }
    return false;
}

static int64_t count_receivers(const nd_engine *e, const topic *t, uint8_t kind, const nd_arg *name)
{
    int64_t receivers = t ? (int64_t)total_subscribers(t) : 0;
    for (uint32_t i = 0; kind == PUBSUB_CHANNEL && i < e->pubsub->patterns_n; i++) {
        const topic *p = e->pubsub->patterns[i];
        if (cmd_glob(p->name, p->len, name->ptr, name->len))
            receivers += (int64_t)total_subscribers(p);
    }
    return receivers;
}

int64_t pubsub_count_receivers(const nd_engine *e, const nd_cmdrow *row, const nd_arg *channel)
{
    const uint8_t kind = row->name[0] == 's' ? PUBSUB_SHARD : PUBSUB_CHANNEL;
    return count_receivers(e, find_topic(e->pubsub, kind, channel), kind, channel);
}

/* Delivers a message to this node's subscribers. Returns the number of subscribers on all nodes. */
static int64_t publish(nd_engine *e, uint8_t kind, const nd_arg *name, const nd_arg *message)
{
    const topic *t = find_topic(e->pubsub, kind, name);
    const int64_t receivers = count_receivers(e, t, kind, name);
    if (receivers == 0)
        return 0;
    const uint64_t now_ns = nd_clock_ns(CLOCK_MONOTONIC);
    for (uint32_t w = 0; w < e->cfg.workers; w++)
        if (w != e->cfg.self && worker_has_subscribers(e, w, t, kind, name))
            publish_to_worker(e, w, now_ns, kind, name, message);
    if (e->pubsub->collects)
        put_message(inbox_add(&e->pubsub->inbox, now_ns, message_size(name, message)), kind, name, message);
    else
        publish_locally(e, kind, name, message);
    return receivers;
}

/* Sends a message to one worker of each other node. */
static void publish_to_nodes(nd_engine *e, uint8_t kind, const nd_arg *name, const nd_arg *message)
{
    for (uint32_t i = 0; i < e->remotes_n; i++) {
        uint8_t *p = remote_takes_broadcasts(e, &e->remotes[i])
                         ? remote_reserve_pubsub_message(e, i, message_size(name, message))
                         : NULL;
        if (p)
            put_message(p, kind, name, message);
    }
}

bool pubsub_send_to_member(nd_engine *e, uint32_t member, uint8_t kind, const nd_arg *name, const nd_arg *message)
{
    uint32_t i = remote_index_of_member(e, member);
    uint8_t *p = i < e->remotes_n ? remote_reserve_pubsub_message(e, i, message_size(name, message)) : NULL;
    if (p)
        put_message(p, kind, name, message);
    return p != NULL;
}

void pubsub_publish_internal(nd_engine *e, const nd_arg *channel, const nd_arg *message)
{
    publish_to_nodes(e, PUBSUB_CHANNEL, channel, message);
    publish(e, PUBSUB_CHANNEL, channel, message);
}

void nd_engine_publish(nd_engine *e, const uint8_t *channel, uint32_t channel_len, const uint8_t *message, uint32_t len)
{
    pubsub_publish_internal(e, &(nd_arg){channel, channel_len}, &(nd_arg){message, len});
}

void pubsub_send_monitor_lines(nd_engine *e, const nd_arg *lines)
{
    publish(e, PUBSUB_MONITOR, &(nd_arg){(const uint8_t *)"", 0}, lines);
}

/* ---- PUBSUB … ---- */

/* Returns all subscribers of the topic, or this worker's share of them. Its share is its own subscribers, except that
 * those of a shard channel all count at the leader of its slot, where cluster clients look for them. */
static uint64_t subscriber_count_to_report(const nd_engine *e, const topic *t, bool share)
{
    if (!share)
        return total_subscribers(t);
    if (t->kind != PUBSUB_SHARD)
        return t->here.n;
    const nd_route route = nd_routing_table_lookup(e->page, nd_vshard_of_slot(nd_hash_slot(t->name, t->len)));
    return route.here == e->cfg.self + 1 && !find_node_address(e, route.node) ? total_subscribers(t) : 0;
}

static void list_channels(const nd_engine *e, uint8_t kind, const nd_arg *pattern, bool share, nd_reply *r)
{
    uint64_t n = 0;
    for (int pass = 0; pass < 2; pass++) {
        if (pass == 1)
            nd_reply_array(r, n);
        for (uint32_t i = 0; i < e->pubsub->cap; i++)
            for (const topic *t = e->pubsub->buckets[i]; t; t = t->next) {
                if (t->kind != kind || !subscriber_count_to_report(e, t, share) ||
                    (pattern && !cmd_glob(pattern->ptr, pattern->len, t->name, t->len)))
                    continue;
                n++;
                if (pass == 1)
                    nd_reply_bulk(r, t->name, t->len);
            }
    }
}

static void count_subscribers(const nd_engine *e, uint8_t kind, const nd_arg *names, uint32_t n, bool share,
                              nd_reply *r)
{
    nd_reply_array(r, 2 * (size_t)n);
    for (uint32_t i = 0; i < n; i++) {
        const topic *t = find_topic(e->pubsub, kind, &names[i]);
        nd_reply_bulk(r, names[i].ptr, names[i].len);
        nd_reply_int(r, t ? (int64_t)subscriber_count_to_report(e, t, share) : 0);
    }
}

static int64_t count_patterns(const nd_engine *e, bool share)
{
    int64_t n = 0;
    for (uint32_t i = 0; i < e->pubsub->patterns_n; i++)
        n += subscriber_count_to_report(e, e->pubsub->patterns[i], share) > 0;
    return n;
}

static bool is_monitor(const nd_cmdrow *row) { return row->name[0] == 'm'; }

bool pubsub_needs_connection(const nd_cmdrow *row) { return strstr(row->name, "subscribe") || is_monitor(row); }

/* Runs PUBLISH, SPUBLISH or PUBSUB. With `share`, PUBSUB reports only this worker's share. */
static void run_command(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, bool share,
                        nd_reply *reply)
{
    const char *sub = strchr(row->name, '|');
    uint8_t kind = (sub ? sub[1] : row->name[0]) == 's' ? PUBSUB_SHARD : PUBSUB_CHANNEL;
    if (!sub) {
        publish_to_nodes(e, kind, &argv[1], &argv[2]);
        nd_reply_int(reply, publish(e, kind, &argv[1], &argv[2]));
    } else if (strcmp(sub, "|numpat") == 0)
        nd_reply_int(reply, count_patterns(e, share));
    else if (strstr(sub, "numsub"))
        count_subscribers(e, kind, argv + 2, argc - 2, share, reply);
    else
        list_channels(e, kind, argc > 2 ? &argv[2] : NULL, share, reply);
}

void pubsub_run_connectionless_command(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                                       nd_reply *reply)
{
    run_command(e, row, argv, argc, false, reply);
}

/* ---- commands of a connection ---- */

void pubsub_run_client_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    if (is_monitor(row)) {
        start_monitoring(e, c, &c->out);
    } else if (pubsub_needs_connection(row)) { /* confirmations are pushed messages */
        clients_drop_replies(c);
        change_subscriptions(e, c, row, argv, argc, &c->out);
        clients_mark_output_as_push(c);
    } else {
        run_command(e, row, argv, argc, c->port_kind == ND_PORT_WORKER, &c->out);
    }
    conn_schedule_flush(e, c);
}

bool pubsub_mode_allows_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    char text[192];
    uint32_t n[PUBSUB_ALL_KINDS];
    pubsub_count_subscriptions(c, n);
    if (n[PUBSUB_MONITOR] && nd_cmdrow_has_keys(row) && !(row->flags & ND_CMD_PUBSUB)) {
        conn_reply_text(e, c, "ERR Replica can't interact with the keyspace");
        return false;
    }
    if (n[PUBSUB_CHANNEL] + n[PUBSUB_PATTERN] + n[PUBSUB_SHARD] == 0 || c->resp == 3 || pubsub_needs_connection(row) ||
        strcmp(row->name, "quit") == 0 || strcmp(row->name, "reset") == 0)
        return true;
    if (strcmp(row->name, "ping") == 0 && c->head == c->tail) {
        nd_reply_array(&c->out, 2);
        nd_reply_bulk(&c->out, "pong", 4);
        nd_reply_bulk(&c->out, argc > 1 ? argv[1].ptr : (const uint8_t *)"", argc > 1 ? argv[1].len : 0);
        conn_schedule_flush(e, c);
        return false;
    }
    snprintf(text, sizeof text,
             "ERR Can't execute '%s': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this "
             "context",
             row->name);
    conn_reply_text(e, c, text);
    return false;
}

/* ---- other workers ---- */

/* Sends the bytes, or keeps them if the ring is full. Returns false if the worker is down. */
static bool push_to_ring(nd_engine *e, uint32_t worker, uint8_t type, bytes *b)
{
    nd_arg part = {b->p, (uint32_t)b->len};
    int rc = b->len ? nd_ringset_push(e->rings, worker + 1, type, 0, &part, 1) : 0;
    if (rc != 0)
        b->len = 0;
    return rc >= 0;
}

static void acknowledge_if_due(nd_engine *e, uint32_t worker)
{
    pubsub_peer *p = &e->pubsub->peers[worker];
    if (!p->to_acknowledge && p->bytes_taken < PUBSUB_ACKNOWLEDGE_BYTES)
        return;
    const uint64_t fields[2] = {p->to_acknowledge, p->bytes_taken};
    if (nd_ringset_push(e->rings, worker + 1, MSG_HEARD, 0, &(nd_arg){(const uint8_t *)fields, sizeof fields}, 1) != 0)
        p->to_acknowledge = p->bytes_taken = 0;
}

void pubsub_send_to_worker(nd_engine *e, uint32_t worker)
{
    pubsub_peer *p = &e->pubsub->peers[worker];
    if (!push_to_ring(e, worker, MSG_TOPICS,
                      &p->changes)) { /* the worker is down, and gets all counts when it restarts */
        p->acknowledged = e->pubsub->announced;
        release_subscribe_replies(e);
    }
    const size_t unsent = p->messages.len;
    if (push_to_ring(e, worker, MSG_PUBLISH, &p->messages))
        p->bytes_in_flight += unsent - p->messages.len;
    acknowledge_if_due(e, worker);
}

/* Reads the message at p[0..n), and returns its size; 0 if it is not whole. */
static size_t decode_message(const uint8_t *p, size_t n, nd_arg *name, nd_arg *message)
{
    if (n < MESSAGE_BYTES || n - MESSAGE_BYTES < (uint64_t)get32(p + 1) + get32(p + 5))
        return 0;
    *name = (nd_arg){p + MESSAGE_BYTES, get32(p + 1)};
    *message = (nd_arg){name->ptr + name->len, get32(p + 5)};
    return message_size(name, message);
}

static bool collect_messages(nd_engine *e, const uint8_t *p, size_t n)
{
    nd_arg name, message;
    for (size_t size; n > TIME_BYTES && (size = decode_message(p + TIME_BYTES, n - TIME_BYTES, &name, &message));) {
        memcpy(inbox_add(&e->pubsub->inbox, get64(p), size), p + TIME_BYTES, size);
        p += TIME_BYTES + size;
        n -= TIME_BYTES + size;
    }
    return n == 0;
}

static void deliver_message(void *ctx, const uint8_t *p)
{
    nd_arg name, message;
    if (decode_message(p, SIZE_MAX, &name, &message))
        publish_locally(ctx, p[0], &name, &message);
}

void pubsub_deliver_inbox(nd_engine *e)
{
    e->pubsub->collects = false;
    inbox_drain(&e->pubsub->inbox, deliver_message, e);
}

static bool handle_remote_message(nd_engine *e, uint32_t member, uint8_t kind, const nd_arg *name,
                                  const nd_arg *message)
{
    if (kind == PUBSUB_TOPIC)
        return handle_remote_count(e, member, name, message);
    if (kind >= REMOTE_CHANGES_SUBSCRIBE && kind <= REMOTE_CHANGES_ALL)
        return remote_changes_receive(e, member, kind, name, message);
    if (kind >= PUBSUB_KINDS)
        return e->pubsub->hear_lines(e, member, kind, name, message);
    publish(e, kind, name, message);
    return true;
}

bool pubsub_receive_remote(nd_engine *e, uint32_t member, const uint8_t *p, size_t n)
{
    nd_arg name, message;
    for (size_t size; (size = decode_message(p, n, &name, &message)); p += size, n -= size)
        if (!handle_remote_message(e, member, p[0], &name, &message))
            return false;
    return n == 0;
}

bool pubsub_receive_from_worker(nd_engine *e, uint32_t worker, uint8_t type, const uint8_t *p, size_t n)
{
    pubsub_peer *peer = &e->pubsub->peers[worker];
    if (type == MSG_TOPICS)
        return handle_topic_counts(e, worker, p, n);
    if (type == MSG_PUBLISH) {
        peer->bytes_taken += n;
        return collect_messages(e, p, n);
    }
    if (n != 16)
        return false;
    const uint64_t change = get64(p), taken = get64(p + 8);
    peer->bytes_in_flight -= taken < peer->bytes_in_flight ? taken : peer->bytes_in_flight;
    if (change) {
        peer->acknowledged = change;
        release_subscribe_replies(e);
    }
    return true;
}

/* Forgets the dead worker's subscribers. */
void pubsub_peer_died(nd_engine *e, uint32_t worker)
{
    pubsub_peer *p = &e->pubsub->peers[worker];
    p->changes.len = p->messages.len = p->to_acknowledge = p->bytes_in_flight = p->bytes_taken = 0;
    p->acknowledged = e->pubsub->announced;
    topics_forget_worker(e, worker);
    release_subscribe_replies(e);
}

void pubsub_free(nd_engine *e)
{
    pubsub *p = e->pubsub;
    topics_free(p);
    free(p->waiting.v);
    inbox_free(&p->inbox);
    nd_reply_free(&p->message);
    free(p->called.p);
    for (uint32_t w = 0; w < e->cfg.workers; w++) {
        free(e->pubsub->peers[w].changes.p);
        free(e->pubsub->peers[w].messages.p);
    }
}
