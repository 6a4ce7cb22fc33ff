/* topics.c: see topics.h. */
#include "channels/topics.h"

#include "channels/remote_changes.h"
#include "store/rowhash.h"

#define TOPIC_BYTES 21
#define COUNT_BYTES 9
#define RESET_COUNTS 255
#define CAP_MIN 256

/* ---- topics ---- */

static topic **find_topic_link(const pubsub *p, uint8_t kind, const nd_arg *name, uint64_t hash)
{
    topic **at = &p->buckets[hash & (p->cap - 1)];
    while (*at && !((*at)->hash == hash && (*at)->kind == kind && (*at)->len == name->len &&
                    memcmp((*at)->name, name->ptr, name->len) == 0))
        at = &(*at)->next;
    return at;
}

static uint64_t topic_hash(uint8_t kind, const nd_arg *name) { return nd_rowhash_key(name->ptr, name->len) + kind; }

topic *find_topic(const pubsub *p, uint8_t kind, const nd_arg *name)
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

topic *find_or_add_topic(nd_engine *e, uint8_t kind, const nd_arg *name)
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
    e->m->info.topics[kind]++;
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

static void topic_free(topic *t)
{
    free(t->here.v);
    free(t->places.v);
    free(t->counts);
    free(t->remote);
    free(t);
}

void drop_topic_if_unused(nd_engine *e, topic *t)
{
    pubsub *p = e->pubsub;
    if (total_subscribers(t))
        return;
    nd_arg name = topic_name(t);
    *find_topic_link(p, t->kind, &name, t->hash) = t->next;
    p->n--;
    e->m->info.topics[t->kind]--;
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

void send_topic_counts(nd_engine *e, const topic *t)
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
    drop_topic_if_unused(e, t);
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

bool handle_remote_count(nd_engine *e, uint32_t member, const nd_arg *name, const nd_arg *message)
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

/* ---- counts from other workers ---- */

static void set_worker_counts(const nd_engine *e, topic *t, uint32_t worker, uint32_t own, uint32_t away)
{
    uint32_t *counts = &t->counts[worker], *aways = &t->counts[e->cfg.workers + worker];
    t->others += own - *counts + away - *aways;
    *counts = own;
    *aways = away;
}

bool handle_topic_counts(nd_engine *e, uint32_t worker, const uint8_t *p, size_t n)
{
    while (n >= TOPIC_BYTES && n - TOPIC_BYTES >= get32(p + 17) && p[8] < PUBSUB_ALL_KINDS) {
        nd_arg name = {p + TOPIC_BYTES, get32(p + 17)};
        topic *t = find_or_add_topic(e, p[8], &name);
        set_worker_counts(e, t, worker, get32(p + 9), get32(p + 13));
        e->pubsub->peers[worker].to_acknowledge = get64(p);
        drop_topic_if_unused(e, t);
        p += TOPIC_BYTES + name.len;
        n -= TOPIC_BYTES + name.len;
    }
    return n == 0;
}

void pubsub_peer_started(nd_engine *e, uint32_t worker)
{
    for (uint32_t i = 0; i < e->pubsub->cap; i++)
        for (const topic *t = e->pubsub->buckets[i]; t; t = t->next)
            if (t->here.n || t->away)
                send_subscriber_counts(e, t, worker);
}

void topics_forget_worker(nd_engine *e, uint32_t worker)
{
    for (uint32_t i = 0; i < e->pubsub->cap; i++)
        for (topic *t = e->pubsub->buckets[i], *next; t; t = next) {
            next = t->next;
            set_worker_counts(e, t, worker, 0, 0);
            drop_topic_if_unused(e, t);
        }
}

void topics_free(pubsub *p)
{
    for (uint32_t i = 0; i < p->cap; i++)
        for (topic *t = p->buckets[i], *next; t; t = next) {
            next = t->next;
            topic_free(t);
        }
    free(p->buckets);
    free(p->patterns);
}
