/* pubsub.c: see pubsub.h. Messages between workers (little-endian, unaligned, any number of items in one):
 *
 *   MSG_TOPICS   u64 number of the change, u8 kind, u32 subscribers, u32 those on other nodes, u32 length, name
 *   MSG_HEARD    u64 number of the last change taken in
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
#include "clients/backpressure.h"
#include "clients/clients.h"
#include "clients/key_names.h"
#include "commands/cmd_util.h"
#include "engine/entry.h"
#include "engine/remotes.h"
#include "store/rowhash.h"

#define TOPIC_BYTES 21
#define COUNT_BYTES 9
#define RESET_COUNTS 255
#define MESSAGE_BYTES 9
#define TIME_BYTES 8
#define CAP_MIN 256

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

typedef struct subscription {
    topic *topic;
    uint32_t place; /* the connection's index in topic.here */
} subscription;

typedef struct subscriptions { /* one per subscribed connection */
    subscription *v[PUBSUB_ALL_KINDS];
    uint32_t n[PUBSUB_ALL_KINDS], cap[PUBSUB_ALL_KINDS];
    uint64_t announced; /* number of the change that announced its newest subscription */
} subscriptions;

/* ---- topics ---- */

static nd_arg topic_name(const topic *t) { return (nd_arg){t->name, t->len}; }

static topic **find_topic_link(const pubsub *p, uint8_t kind, const nd_arg *name, uint64_t hash)
{
    topic **at = &p->buckets[hash & (p->cap - 1)];
    while (*at && !((*at)->hash == hash && (*at)->kind == kind && (*at)->len == name->len &&
                    memcmp((*at)->name, name->ptr, name->len) == 0))
        at = &(*at)->next;
    return at;
}

static uint64_t topic_hash(uint8_t kind, const nd_arg *name) { return nd_rowhash_key(name->ptr, name->len) + kind; }

static topic *find_topic(const pubsub *p, uint8_t kind, const nd_arg *name)
{
    return p->cap ? *find_topic_link(p, kind, name, topic_hash(kind, name)) : NULL;
}

static void grow_topic_table(pubsub *p)
{
    uint32_t cap = p->cap ? p->cap * 2 : CAP_MIN;
    topic **bigger = calloc(cap, sizeof *bigger);
    ND_ASSERT(bigger);
    for (uint32_t i = 0; i < p->cap; i++)
        for (topic *t = p->buckets[i], *next; t; t = next) {
            next = t->next;
            t->next = bigger[t->hash & (cap - 1)];
            bigger[t->hash & (cap - 1)] = t;
        }
    free(p->buckets);
    p->buckets = bigger;
    p->cap = cap;
}

static topic *find_or_add_topic(nd_engine *e, uint8_t kind, const nd_arg *name)
{
    pubsub *p = e->pubsub;
    if (p->n >= p->cap)
        grow_topic_table(p);
    topic **at = find_topic_link(p, kind, name, topic_hash(kind, name)), *t = *at;
    if (t)
        return t;
    t = calloc(1, sizeof *t + name->len + 1);
    uint32_t *counts = calloc(2 * (size_t)e->cfg.workers, sizeof *counts);
    ND_ASSERT(t && counts);
    *t = (topic){.hash = topic_hash(kind, name), .kind = kind, .len = name->len, .counts = counts};
    memcpy(t->name, name->ptr, name->len);
    *at = t;
    p->n++;
    p->monitored |= kind == PUBSUB_MONITOR;
    if (kind == PUBSUB_PATTERN) {
        if (p->patterns_n == p->patterns_cap) {
            p->patterns_cap = p->patterns_cap ? 2 * p->patterns_cap : 16;
            p->patterns = realloc(p->patterns, p->patterns_cap * sizeof *p->patterns);
            ND_ASSERT(p->patterns);
        }
        t->pattern_place = p->patterns_n;
        p->patterns[p->patterns_n++] = t;
    }
    return t;
}

static uint64_t total_subscribers(const topic *t) { return (uint64_t)t->here.n + t->others + t->away; }

static void topic_free(topic *t)
{
    free(t->here.v);
    free(t->places.v);
    free(t->counts);
    free(t->remote);
    free(t);
}

static void drop_if_unused(nd_engine *e, topic *t)
{
    pubsub *p = e->pubsub;
    if (total_subscribers(t))
        return;
    nd_arg name = topic_name(t);
    *find_topic_link(p, t->kind, &name, t->hash) = t->next;
    p->n--;
    p->monitored &= t->kind != PUBSUB_MONITOR;
    if (t->kind == PUBSUB_PATTERN) {
        topic *last = p->patterns[--p->patterns_n];
        last->pattern_place = t->pattern_place;
        p->patterns[t->pattern_place] = last;
    }
    topic_free(t);
}

/* Sends the topic's subscriber counts to a worker. */
static void send_subscriber_counts(nd_engine *e, const topic *t, uint32_t worker)
{
    bytes *b = &e->pubsub->peers[worker].changes;
    uint8_t *p = bytes_reserve(b, TOPIC_BYTES + t->len);
    put64(p, e->pubsub->announced);
    p[8] = t->kind;
    put32(p + 9, t->here.n);
    put32(p + 13, t->away);
    put32(p + 17, t->len);
    memcpy(p + TOPIC_BYTES, t->name, t->len);
    b->len += TOPIC_BYTES + t->len;
}

static void send_counts_to_workers(nd_engine *e, const topic *t)
{
    e->pubsub->announced++;
    for (uint32_t w = 0; w < e->cfg.workers; w++)
        if (w != e->cfg.self)
            send_subscriber_counts(e, t, w);
    if (e->cfg.workers == 1)
        e->pubsub->acknowledged = e->pubsub->announced;
}

/* ---- other nodes: each worker reports to one worker of each ---- */

static size_t message_size(const nd_arg *name, const nd_arg *message)
{
    return MESSAGE_BYTES + name->len + message->len;
}

static void put_message(uint8_t *p, uint8_t kind, const nd_arg *name, const nd_arg *message)
{
    p[0] = kind;
    put32(p + 1, name->len);
    put32(p + 5, message->len);
    memcpy(p + MESSAGE_BYTES, name->ptr, name->len);
    memcpy(p + MESSAGE_BYTES + name->len, message->ptr, message->len);
}

/* Sends a count to another node. If the lane is full, the node gets all counts again later. */
static void send_count_to_node(nd_engine *e, uint32_t remote, uint8_t kind, const nd_arg *name, uint32_t subscribers)
{
    uint8_t body[COUNT_BYTES] = {kind};
    nd_arg message = {body, sizeof body};
    if (kind != RESET_COUNTS && !remote_takes_broadcasts(e, &e->remotes[remote]))
        return;
    put32(body + 1, e->member); /* older versions do not take the sender from the lane */
    put32(body + 5, subscribers);
    uint8_t *p = remote_reserve_pubsub_message(e, remote, message_size(name, &message));
    if (p)
        put_message(p, PUBSUB_TOPIC, name, &message);
    else
        remote_set_assign_bit(&e->pubsub->outdated_nodes, remote, true);
}

static void send_all_counts(nd_engine *e, const topic *t)
{
    nd_arg name = topic_name(t);
    send_counts_to_workers(e, t);
    for (uint32_t i = 0; i < e->remotes_n && t->kind != PUBSUB_MONITOR; i++)
        if (e->remotes[i].up)
            send_count_to_node(e, i, t->kind, &name, t->here.n);
}

void pubsub_tick(nd_engine *e)
{
    pubsub *p = e->pubsub;
    for (uint32_t i = 0; i < e->remotes_n && remote_set_any(&p->outdated_nodes); i++) {
        if (!remote_set_has(&p->outdated_nodes, i) || !e->remotes[i].up)
            continue;
        remote_set_assign_bit(&p->outdated_nodes, i, false);
        send_count_to_node(e, i, RESET_COUNTS, &(nd_arg){(const uint8_t *)"", 0}, 0);
        for (uint32_t k = 0; k < p->cap; k++)
            for (const topic *t = p->buckets[k]; t; t = t->next) {
                nd_arg name = topic_name(t);
                if (t->here.n && t->kind != PUBSUB_MONITOR)
                    send_count_to_node(e, i, t->kind, &name, t->here.n);
            }
    }
}

static void set_remote_count(nd_engine *e, topic *t, uint32_t remote, uint32_t subscribers)
{
    if (remote >= t->remote_n) {
        t->remote = realloc(t->remote, e->remotes_n * sizeof *t->remote);
        ND_ASSERT(t->remote);
        while (t->remote_n < e->remotes_n)
            t->remote[t->remote_n++] = 0;
    }
    t->away += subscribers - t->remote[remote];
    t->remote[remote] = subscribers;
    send_counts_to_workers(e, t);
    drop_if_unused(e, t);
}

static void clear_remote_counts(nd_engine *e, uint32_t remote)
{
    for (uint32_t i = 0; i < e->pubsub->cap; i++)
        for (topic *t = e->pubsub->buckets[i], *next; t; t = next) {
            next = t->next;
            if (remote < t->remote_n && t->remote[remote])
                set_remote_count(e, t, remote, 0);
        }
}

/* Returns the member's index in e->remotes, or e->remotes_n if it is unknown. */
static uint32_t remote_index_of_member(const nd_engine *e, uint32_t member)
{
    uint32_t i = 0;
    while (i < e->remotes_n && e->remotes[i].member != member)
        i++;
    return i;
}

void nd_engine_pubsub_link_changed(nd_engine *e, uint32_t member, uint32_t up)
{
    uint32_t remote = remote_index_of_member(e, member);
    if (remote == e->remotes_n)
        return;
    remote_changes_on_link_change(e, remote);
    if (up)
        remote_set_assign_bit(&e->pubsub->outdated_nodes, remote, true);
    else
        clear_remote_counts(e, remote);
}

static bool handle_remote_count(nd_engine *e, uint32_t member, const nd_arg *name, const nd_arg *message)
{
    if (message->len != COUNT_BYTES || (message->ptr[0] >= PUBSUB_KINDS && message->ptr[0] != RESET_COUNTS))
        return false;
    uint32_t remote = remote_index_of_member(e, member);
    if (remote < e->remotes_n && message->ptr[0] == RESET_COUNTS)
        clear_remote_counts(e, remote);
    else if (remote < e->remotes_n)
        set_remote_count(e, find_or_add_topic(e, message->ptr[0], name), remote, get32(message->ptr + 5));
    return true;
}

/* ---- subscribing ---- */

/* Returns the kind of topic that a SUBSCRIBE variant names. Clients treat shard channels as keys. */
static uint8_t topic_kind_of(const nd_cmdrow *row)
{
    return row->name[0] == 'p' ? PUBSUB_PATTERN : row->key_first ? PUBSUB_SHARD : PUBSUB_CHANNEL;
}

/* Returns the topic's index in the connection's subscriptions, or -1. Searches the shorter of their two lists. */
static int64_t subscription_index(const conn *c, const topic *t)
{
    const subscriptions *s = c->subscriptions;
    if (t->here.n < s->n[t->kind]) {
        for (uint32_t i = 0; i < t->here.n; i++)
            if (t->here.v[i] == c->idx)
                return t->places.v[i];
        return -1;
    }
    for (uint32_t i = 0; i < s->n[t->kind]; i++)
        if (s->v[t->kind][i].topic == t)
            return i;
    return -1;
}

static void subscribe(nd_engine *e, conn *c, uint8_t kind, const nd_arg *name)
{
    if (!c->subscriptions)
        c->subscriptions = calloc(1, sizeof *c->subscriptions);
    ND_ASSERT(c->subscriptions);
    subscriptions *s = c->subscriptions;
    topic *t = find_or_add_topic(e, kind, name);
    if (subscription_index(c, t) >= 0)
        return;
    if (s->n[kind] == s->cap[kind]) {
        s->cap[kind] = s->cap[kind] ? 2 * s->cap[kind] : 4;
        s->v[kind] = realloc(s->v[kind], s->cap[kind] * sizeof *s->v[kind]);
        ND_ASSERT(s->v[kind]);
    }
    list_push(&t->places, s->n[kind]);
    s->v[kind][s->n[kind]++] = (subscription){t, t->here.n};
    list_push(&t->here, c->idx);
    e->pubsub->subscriptions++;
    send_all_counts(e, t);
    s->announced = e->pubsub->announced;
}

/* Removes a subscription from the connection's list and the topic's. The last entry of each fills the gap. */
static void unsubscribe(nd_engine *e, conn *c, uint32_t kind, uint32_t index)
{
    subscriptions *s = c->subscriptions;
    topic *t = s->v[kind][index].topic;
    const uint32_t place = s->v[kind][index].place;
    t->here.v[place] = t->here.v[--t->here.n];
    t->places.v[place] = t->places.v[--t->places.n];
    e->conns[t->here.v[place]]->subscriptions->v[kind][t->places.v[place]].place = place;
    const subscription last = s->v[kind][--s->n[kind]];
    s->v[kind][index] = last;
    if (last.topic != t)
        last.topic->places.v[last.place] = index;
    e->pubsub->subscriptions--;
    send_all_counts(e, t);
    drop_if_unused(e, t);
}

void pubsub_count_subscriptions(const conn *c, uint32_t n[PUBSUB_ALL_KINDS])
{
    for (uint32_t kind = 0; kind < PUBSUB_ALL_KINDS; kind++)
        n[kind] = c->subscriptions ? c->subscriptions->n[kind] : 0;
}

void pubsub_drop_subscriptions(nd_engine *e, conn *c)
{
    subscriptions *s = c->subscriptions;
    if (!s)
        return;
    for (uint32_t kind = 0; kind < PUBSUB_ALL_KINDS; kind++) {
        while (s->n[kind])
            unsubscribe(e, c, kind, s->n[kind] - 1);
        free(s->v[kind]);
    }
    free(s);
    c->subscriptions = NULL;
    c->listens = false;
}

bool pubsub_acl_allows_subscriptions(const nd_engine *e, const conn *c)
{
    const subscriptions *s = c->subscriptions;
    if (!s || !c->user)
        return true;
    for (uint32_t kind = 0; kind < PUBSUB_KINDS; kind++)
        for (uint32_t i = 0; i < s->n[kind]; i++) {
            const nd_arg name = topic_name(s->v[kind][i].topic);
            if (!acl_may_subscribe(c->user, kind == PUBSUB_PATTERN, &name))
                return false;
        }
    uint32_t at;
    const nd_arg command = {(const uint8_t *)"monitor", 7};
    return s->n[PUBSUB_MONITOR] == 0 || nd_acl_check(c->user, e->tab, &command, 1, &at) == ND_ACL_OK;
}

/* Writes the header of a pushed message, which is an array in RESP2. */
static void write_push_header(nd_reply *r, uint32_t n)
{
    char text[16];
    nd_reply_raw(r, text, (size_t)snprintf(text, sizeof text, "%c%u\r\n", r->resp == 3 ? '>' : '*', n));
}

static void write_confirmation(const conn *c, const nd_cmdrow *row, const nd_arg *name, nd_reply *r)
{
    uint32_t n[PUBSUB_ALL_KINDS];
    pubsub_count_subscriptions(c, n);
    write_push_header(r, 3);
    nd_reply_bulk(r, row->name, strlen(row->name));
    if (name)
        nd_reply_bulk(r, name->ptr, name->len);
    else
        nd_reply_nil(r);
    nd_reply_int(r, topic_kind_of(row) == PUBSUB_SHARD ? n[PUBSUB_SHARD] : n[PUBSUB_CHANNEL] + n[PUBSUB_PATTERN]);
}

static void unsubscribe_all(nd_engine *e, conn *c, const nd_cmdrow *row, nd_reply *r)
{
    subscriptions *s = c->subscriptions;
    uint8_t kind = topic_kind_of(row);
    if (!s || s->n[kind] == 0) {
        write_confirmation(c, row, NULL, r);
        return;
    }
    while (s->n[kind]) {
        nd_arg name = topic_name(s->v[kind][s->n[kind] - 1].topic);
        uint8_t *copy = malloc(name.len + 1); /* the topic may go with its last subscriber */
        ND_ASSERT(copy);
        memcpy(copy, name.ptr, name.len);
        unsubscribe(e, c, kind, s->n[kind] - 1);
        write_confirmation(c, row, &(nd_arg){copy, name.len}, r);
        free(copy);
    }
}

static void start_monitoring(nd_engine *e, conn *c, nd_reply *r)
{
    subscribe(e, c, PUBSUB_MONITOR, &(nd_arg){(const uint8_t *)"", 0});
    c->listens = true;
    nd_reply_simple(r, "OK");
}

static void change_subscriptions(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                                 nd_reply *r)
{
    bool leaves = strstr(row->name, "unsubscribe") != NULL;
    if (leaves && argc == 1)
        unsubscribe_all(e, c, row, r);
    for (uint32_t i = 1; i < argc; i++) {
        const topic *t = leaves && c->subscriptions ? find_topic(e->pubsub, topic_kind_of(row), &argv[i]) : NULL;
        const int64_t index = t ? subscription_index(c, t) : -1;
        if (!leaves)
            subscribe(e, c, topic_kind_of(row), &argv[i]);
        else if (index >= 0)
            unsubscribe(e, c, t->kind, (uint32_t)index);
        write_confirmation(c, row, &argv[i], r);
    }
    uint32_t n[PUBSUB_ALL_KINDS];
    pubsub_count_subscriptions(c, n);
    c->listens = n[0] + n[1] + n[2] + n[PUBSUB_MONITOR] > 0;
}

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

static void release_subscribe_replies(nd_engine *e)
{
    uint64_t acknowledged = e->pubsub->announced;
    for (uint32_t w = 0; w < e->cfg.workers; w++)
        if (w != e->cfg.self && e->pubsub->peers[w].acknowledged < acknowledged)
            acknowledged = e->pubsub->peers[w].acknowledged;
    e->pubsub->acknowledged = acknowledged;
    for (uint32_t i = 0; i < e->pubsub->waiting.n; i++) {
        conn *c = e->conns[e->pubsub->waiting.v[i]];
        if (c)
            conn_schedule_flush(e, c); /* pubsub_delays_output lists it again if it must still wait */
    }
    e->pubsub->waiting.n = 0;
}

bool pubsub_delays_output(nd_engine *e, conn *c)
{
    if (c->subscriptions->announced <= e->pubsub->acknowledged)
        return false;
    list_push(&e->pubsub->waiting, c->idx);
    return true;
}

/* Sends the bytes, or keeps them if the ring is full. Returns false if the worker is down. */
static bool push_to_ring(nd_engine *e, uint32_t worker, uint8_t type, bytes *b)
{
    nd_arg part = {b->p, (uint32_t)b->len};
    int rc = b->len ? nd_ringset_push(e->rings, worker + 1, type, 0, &part, 1) : 0;
    if (rc != 0)
        b->len = 0;
    return rc >= 0;
}

void pubsub_send_to_worker(nd_engine *e, uint32_t worker)
{
    pubsub_peer *p = &e->pubsub->peers[worker];
    if (!push_to_ring(e, worker, MSG_TOPICS,
                      &p->changes)) { /* the worker is down, and gets all counts when it restarts */
        p->acknowledged = e->pubsub->announced;
        release_subscribe_replies(e);
    }
    push_to_ring(e, worker, MSG_PUBLISH, &p->messages);
    nd_arg number = {(const uint8_t *)&p->to_acknowledge, 8};
    if (p->to_acknowledge && nd_ringset_push(e->rings, worker + 1, MSG_HEARD, 0, &number, 1) != 0)
        p->to_acknowledge = 0;
}

static void set_worker_counts(const nd_engine *e, topic *t, uint32_t worker, uint32_t own, uint32_t away)
{
    uint32_t *counts = &t->counts[worker], *aways = &t->counts[e->cfg.workers + worker];
    t->others += own - *counts + away - *aways;
    *counts = own;
    *aways = away;
}

static bool handle_topic_counts(nd_engine *e, uint32_t worker, const uint8_t *p, size_t n)
{
    while (n >= TOPIC_BYTES && n - TOPIC_BYTES >= get32(p + 17) && p[8] < PUBSUB_ALL_KINDS) {
        nd_arg name = {p + TOPIC_BYTES, get32(p + 17)};
        topic *t = find_or_add_topic(e, p[8], &name);
        set_worker_counts(e, t, worker, get32(p + 9), get32(p + 13));
        e->pubsub->peers[worker].to_acknowledge = get64(p);
        drop_if_unused(e, t);
        p += TOPIC_BYTES + name.len;
        n -= TOPIC_BYTES + name.len;
    }
    return n == 0;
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
    if (type == MSG_TOPICS)
        return handle_topic_counts(e, worker, p, n);
    if (type == MSG_PUBLISH)
        return collect_messages(e, p, n);
    if (n != 8)
        return false;
    e->pubsub->peers[worker].acknowledged = get64(p);
    release_subscribe_replies(e);
    return true;
}

void pubsub_peer_started(nd_engine *e, uint32_t worker)
{
    for (uint32_t i = 0; i < e->pubsub->cap; i++)
        for (const topic *t = e->pubsub->buckets[i]; t; t = t->next)
            if (t->here.n || t->away)
                send_subscriber_counts(e, t, worker);
}

/* Forgets the dead worker's subscribers. */
void pubsub_peer_died(nd_engine *e, uint32_t worker)
{
    pubsub_peer *p = &e->pubsub->peers[worker];
    p->changes.len = p->messages.len = p->to_acknowledge = 0;
    p->acknowledged = e->pubsub->announced;
    for (uint32_t i = 0; i < e->pubsub->cap; i++)
        for (topic *t = e->pubsub->buckets[i], *next; t; t = next) {
            next = t->next;
            set_worker_counts(e, t, worker, 0, 0);
            drop_if_unused(e, t);
        }
    release_subscribe_replies(e);
}

void pubsub_free(nd_engine *e)
{
    pubsub *p = e->pubsub;
    for (uint32_t i = 0; i < p->cap; i++)
        for (topic *t = p->buckets[i], *next; t; t = next) {
            next = t->next;
            topic_free(t);
        }
    free(p->buckets);
    free(p->patterns);
    free(p->waiting.v);
    inbox_free(&p->inbox);
    nd_reply_free(&p->message);
    free(p->called.p);
    for (uint32_t w = 0; w < e->cfg.workers; w++) {
        free(e->pubsub->peers[w].changes.p);
        free(e->pubsub->peers[w].messages.p);
    }
}
