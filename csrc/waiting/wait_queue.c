/* wait_queue.c: see wait_queue.h. Messages between nodes (little-endian):
 *
 *   WAIT_QUEUE_SUBSCRIBE   u8 type of collection, u8 1 = subscribe, 0 = unsubscribe, u16 0, u32 sender, u32 request number
 *   WAIT_QUEUE_NOTIFY  u8 type, u8 1 = the key has another type, u16 0, u32 request number, 0 = the key has changed, u32 how many may try
 *
 * For a consumer group's queue, the group's name follows.
 */
#include "waiting/wait_queue.h"

#include "base/serial.h"

#include <errno.h>

#include "base/clock.h"
#include "base/slot.h"
#include "channels/pubsub.h"
#include "commands/stream/group.h"
#include "engine/entry.h"
#include "engine/group.h"
#include "engine/remotes.h"
#include "store/coll.h"
#include "store/rowhash.h"
#include "waiting/blocking.h"

#define BUCKETS_MIN 64
#define MESSAGE_BYTES 12
#define RENEW_US 2000000        /* interval at which a subscription at the leader is renewed */
#define CONFIRM_US 1000000      /* longest wait for a confirmation: its worker may hang */
#define SUBSCRIPTION_US 7000000 /* the leader drops subscriptions that are not renewed for this long */

struct line {
    line *next, *next_changed;
    uint64_t version; /* counts the changes of the key */
    waiter *first, *last;
    uint32_t vshard, key_len, group_len;
    uint32_t leader, requests; /* follower: target of the last request, or 0; its number */
    uint64_t until_us;         /* follower: when to renew the subscription; leader: when `others` expire */
    uint64_t held_us;  /* since when a client has not been woken for lack of a confirmation; 0 = there is none */
    uint64_t offered;  /* how many clients could be woken at the last check */
    remote_set others; /* leader: the nodes that have blocked clients */
    uint8_t type;
    bool changed;  /* the queue is in the list blocking.changed */
    bool unsure;   /* follower: a woken client took nothing, so query the leader again */
    bool polling;  /* follower: clients are being woken without the leader's word */
    uint8_t key[]; /* followed by the consumer group's name */
};

/* All queues of one key and type share a bucket. */
static line **bucket_of(blocking *b, uint8_t type, const nd_arg *key)
{
    return &b->buckets[(nd_rowhash_key(key->ptr, key->len) + type) & (b->cap - 1)];
}

static nd_arg queue_key(const line *l) { return (nd_arg){l->key, l->key_len}; }

static nd_arg group_name(const line *l) { return (nd_arg){l->key + l->key_len, l->group_len}; }

static line **find_queue(blocking *b, uint8_t type, const nd_arg *key, const nd_arg *group)
{
    line **at = bucket_of(b, type, key);
    for (; *at; at = &(*at)->next) {
        nd_arg own = queue_key(*at), its_group = group_name(*at);
        if ((*at)->type == type && nd_bytes_equal(&own, key) && nd_bytes_equal(&its_group, group))
            break;
    }
    return at;
}

static void grow_queue_table(blocking *b)
{
    line **old = b->buckets;
    uint32_t cap = b->cap;
    b->cap = cap ? cap * 2 : BUCKETS_MIN;
    b->buckets = calloc(b->cap, sizeof(line *));
    ND_ASSERT(b->buckets);
    for (uint32_t i = 0; i < cap; i++)
        for (line *l = old[i], *next; l; l = next) {
            next = l->next;
            l->next = NULL;
            nd_arg key = queue_key(l), group = group_name(l);
            *find_queue(b, l->type, &key, &group) = l;
        }
    free(old);
}

static line *find_or_create(blocking *b, uint8_t type, uint32_t vshard, const nd_arg *key, const nd_arg *group)
{
    if (b->n >= b->cap)
        grow_queue_table(b);
    line **at = find_queue(b, type, key, group);
    if (!*at) {
        line *l = calloc(1, sizeof *l + key->len + group->len);
        ND_ASSERT(l);
        l->type = type;
        l->vshard = vshard;
        l->key_len = key->len;
        l->group_len = group->len;
        memcpy(l->key, key->ptr, key->len);
        memcpy(l->key + key->len, group->ptr, group->len);
        *at = l;
        b->n++;
    }
    return *at;
}

static void schedule_check(blocking *b, line *l)
{
    if (l->changed)
        return;
    l->changed = true;
    l->next_changed = b->changed;
    b->changed = l;
}

/* Returns the queue's Raft group if this worker does not lead it, otherwise NULL. */
static const group *group_if_follower(nd_engine *e, const line *l)
{
    const group *g = replicated_group_of(e, l->vshard);
    return g && !g->leads ? g : NULL;
}

/* A stream reader always tries once on joining, because there may be entries after its id. */
static bool polls_on_joining_queue(const line *l) { return l->type & WAIT_QUEUE_STREAM; }

/* Returns how many waiters may be woken. An error wakes all, and so does a new entry for a stream's plain readers.
 * *other_type reports a wrong type, which only concerns clients that are joining. */
static uint64_t count_wakeable_waiters(nd_engine *e, const line *l, bool *other_type)
{
    int failed = 0;
    nd_coll h = {0};
    nd_arg key = queue_key(l);
    *other_type = false;
    if (halted_vshard_error(e, l->vshard) || l->type == WAIT_QUEUE_STREAM)
        return UINT64_MAX;
    if (l->type == WAIT_QUEUE_GROUP) {
        nd_arg group = group_name(l);
        uint64_t n = stream_undelivered_count(e->store, l->vshard, &key, &group, (int64_t)(e->stamp >> 16), &failed);
        store_failed(e, failed);
        return n;
    }
    int rc = nd_coll_open(&h, e->store, l->vshard, &key, l->type, (int64_t)(e->stamp >> 16), (nd_origin){0}, &failed);
    *other_type = rc == -EEXIST;
    store_failed(e, failed);
    return rc == 1 ? nd_coll_count(&h) : 0;
}

/* Like count_wakeable_waiters, for the answer to clients that join. One that is told "empty" may time out or take from a
 * later key, so if the rows here may be out of date, it must try: an attempt waits for the lease and for locks.
 * *all_try: all joining clients must. Under a lock only the first in the queue does, which keeps their order. */
static uint64_t count_for_joining_waiters(nd_engine *e, const line *l, bool *all_try)
{
    const group *g = replicated_group_of(e, l->vshard);
    const uint64_t n = count_wakeable_waiters(e, l, all_try);
    *all_try |= g && nd_clock_us() >= g->lease_us;
    return !n && !*all_try && e->locked_n && e->blocking->is_locked(e, l->vshard) ? 1 : n;
}

static void notify_waiter(nd_engine *e, const line *l, waiter *w, bool ready)
{
    bool answers = w->asked != 0;
    w->asked = 0;
    w->woken = ready;
    w->version = l->version;
    blocking_notify_waiter(e, w, answers, !ready ? WAKE_NONE : l->polling && !answers ? WAKE_POLL : WAKE_READY);
}

/* Wakes the first n waiters. Those that wait for the reply to request `request` are notified in any case. */
static void wake_waiters(nd_engine *e, line *l, uint32_t request, uint64_t n, bool all_try)
{
    const bool competes = l->type != WAIT_QUEUE_STREAM; /* plain stream readers all get the same entries */
    const waiter *ahead = NULL;                         /* the last waiter whose attempt may not have arrived */
    bool holds = false;
    uint64_t place = 0;
    for (waiter *w = l->first; w; w = w->next, place++) {
        /* An unanswered request is repeated within seconds, so both numbers are recent. */
        if (w->asked && request && serial_distance(request, w->asked) >= 0) {
            notify_waiter(e, l, w, all_try || polls_on_joining_queue(l) || place < n);
        } else if (!w->asked && !w->woken && place < n) {
            holds |= competes && ahead && ahead->src != w->src;
            if (holds)
                continue;
            w->unconfirmed = competes && w->src != SRC_LOCAL;
            notify_waiter(e, l, w, true);
            ahead = w;
        } else if (!l->requests && place >= n) {
            break;
        }
        ahead = w->unconfirmed && !holds ? w : ahead;
    }
    l->offered = n;
    l->held_us = !holds ? 0 : l->held_us ? l->held_us : e->now_us;
    if (holds && ahead->src == SRC_LOCAL) /* the local attempt is made before other workers are notified */
        schedule_check(e->blocking, l);
}

/* ---- the leader is another node's worker ---- */

static bool send_to_member(nd_engine *e, uint32_t member, uint8_t kind, const line *l, uint8_t flag, uint32_t a,
                           uint32_t b)
{
    bytes *body = &e->blocking->message;
    nd_arg key = queue_key(l), group = group_name(l);
    body->len = 0;
    uint8_t *p = bytes_reserve(body, MESSAGE_BYTES + group.len);
    p[0] = l->type;
    p[1] = flag;
    put16(p + 2, 0);
    put32(p + 4, a);
    put32(p + 8, b);
    memcpy(p + MESSAGE_BYTES, group.ptr, group.len);
    return pubsub_send_to_member(e, member, kind, &key, &(nd_arg){p, MESSAGE_BYTES + group.len});
}

static void subscribe_at_leader(nd_engine *e, line *l)
{
    uint32_t leader = group_if_follower(e, l)->leader;
    blocking *b = e->blocking;
    b->requests += b->requests + 1 ? 1 : 2; /* skips 0, which means "no request" */
    l->requests = b->requests;
    l->leader = send_to_member(e, leader, WAIT_QUEUE_SUBSCRIBE, l, 1, e->member, l->requests) ? leader : 0;
    l->until_us = e->now_us + RENEW_US;
    l->unsure = false;
}

/* Whether the leader is unknown or unreachable, but another member might relay a command to it. */
static bool needs_relay(nd_engine *e, const line *l)
{
    const uint32_t leader = replicated_group_of(e, l->vshard)->leader;
    bool has_relay = false;
    for (const remote *r = e->remotes; r < e->remotes + e->remotes_n; r++) {
        if (r->up && r->member == leader)
            return false;
        has_relay |= r->up && remote_owns_vshard(r, l->vshard);
    }
    return has_relay;
}

/* Behind a cut link, wakes the first client and those that have just joined. Plain stream readers are all woken. */
static void poll_if_cut_off(nd_engine *e, line *l)
{
    if (!needs_relay(e, l))
        return;
    l->leader = 0; /* so that the subscription is renewed as soon as the lane is back */
    l->polling = true;
    wake_waiters(e, l, l->requests, l->type == WAIT_QUEUE_STREAM ? UINT64_MAX : 1, true);
    l->polling = false;
}

static void notify_subscribers(nd_engine *e, const line *l, uint64_t n)
{
    uint32_t some = n < UINT32_MAX ? (uint32_t)n : UINT32_MAX;
    for (uint32_t i = 0; i < e->remotes_n; i++)
        if (remote_set_has(&l->others, i))
            send_to_member(e, e->remotes[i].member, WAIT_QUEUE_NOTIFY, l, 0, 0, some);
}

/* At the leader: subscribes or unsubscribes a node, and reports to a subscriber how many clients it may wake. */
static void handle_subscription(nd_engine *e, line *l, bool waits, uint32_t member, uint32_t request)
{
    for (uint32_t i = 0; i < e->remotes_n; i++)
        if (e->remotes[i].member == member)
            remote_set_assign_bit(&l->others, i, waits);
    l->until_us = e->now_us + SUBSCRIPTION_US;
    if (!remote_set_any(&l->others))
        schedule_check(e->blocking, l);
    if (!waits)
        return;
    bool all_try;
    uint64_t n = count_for_joining_waiters(e, l, &all_try);
    send_to_member(e, member, WAIT_QUEUE_NOTIFY, l, all_try, request, n < UINT32_MAX ? (uint32_t)n : UINT32_MAX);
}

bool wait_queue_receive(nd_engine *e, uint32_t member, uint8_t kind, const nd_arg *key, const nd_arg *message)
{
    uint32_t vshard = nd_vshard_of_key(key);
    if (message->len < MESSAGE_BYTES || kind > WAIT_QUEUE_NOTIFY)
        return false;
    if (vshard < e->vshard_first || vshard > e->vshard_last)
        return true; /* the sender does not know of `node workers` yet, and will retry */
    uint8_t type = message->ptr[0], flag = message->ptr[1];
    uint32_t a = get32(message->ptr + 4), b = get32(message->ptr + 8);
    nd_arg name = {message->ptr + MESSAGE_BYTES, message->len - MESSAGE_BYTES};
    line *l = find_or_create(e->blocking, type, vshard, key, &name);
    const group *g = group_if_follower(e, l);
    if (kind == WAIT_QUEUE_SUBSCRIBE && !g) {
        handle_subscription(e, l, flag, member, b);
    } else if (kind == WAIT_QUEUE_NOTIFY && g && l->first) {
        l->version++;
        wake_waiters(e, l, a, b, flag);
    } else {
        if (kind == WAIT_QUEUE_NOTIFY && g)
            send_to_member(e, g->leader, WAIT_QUEUE_SUBSCRIBE, l, 0, e->member, 0);
        schedule_check(e->blocking, l); /* frees the queue if it is empty */
    }
    return true;
}

static void confirm_all_waiters(nd_engine *e, line *l)
{
    for (waiter *w = l->first; w; w = w->next)
        w->unconfirmed = false;
    schedule_check(e->blocking, l);
}

void wait_queue_tick(nd_engine *e)
{
    for (uint32_t i = 0; i < e->blocking->cap; i++)
        for (line *l = e->blocking->buckets[i]; l; l = l->next) {
            const group *g = group_if_follower(e, l);
            bool late = e->now_us >= l->until_us;
            if (g && l->first && (late || l->leader != g->leader))
                subscribe_at_leader(e, l);
            if (g && l->first)
                poll_if_cut_off(e, l);
            if (remote_set_any(&l->others) && (g || late)) {
                l->others = (remote_set){0};
                schedule_check(e->blocking, l);
            }
            if (l->held_us && e->now_us - l->held_us > CONFIRM_US)
                confirm_all_waiters(e, l);
            if (!g && l->requests) /* this worker has become the leader */
                schedule_check(e->blocking, l);
        }
}

/* ---- waiters of this node ---- */

static bool same_waiter(const waiter *a, const waiter *b)
{
    return a->conn == b->conn && a->gen == b->gen && a->src == b->src && a->number == b->number;
}

/* Inserts a waiter in order of arrival, nearly always at the end. One that is already queued is just answered again. */
static void add_waiter(nd_engine *e, line *l, const waiter *who, bool may_poll)
{
    waiter **at = &l->first;
    uint64_t place = 0;
    if (l->last && l->last->since_us < who->since_us)
        at = &l->last->next;
    while (*at && (*at)->since_us <= who->since_us && !same_waiter(*at, who))
        at = &(*at)->next;
    if (!*at || !same_waiter(*at, who)) {
        waiter *w = malloc(sizeof *w);
        ND_ASSERT(w);
        *w = *who;
        w->next = *at;
        *at = w;
        if (!w->next)
            l->last = w;
    }
    if (group_if_follower(e, l)) {
        subscribe_at_leader(e, l);
        (*at)->asked = l->requests;
        if (may_poll)
            poll_if_cut_off(e, l);
        return;
    }
    bool all_try;
    uint64_t n = count_for_joining_waiters(e, l, &all_try);
    for (const waiter *w = l->first; w != *at && place < n; w = w->next)
        place++;
    (*at)->asked = 1;
    notify_waiter(e, l, *at, all_try || polls_on_joining_queue(l) || place < n);
}

/* Sends a client the id that "$" stands for, if that is certain here. Otherwise the client reads it with a command. */
static void send_last_id(nd_engine *e, const line *l, const waiter *who)
{
    const group *g = replicated_group_of(e, l->vshard);
    if (halted_vshard_error(e, l->vshard) || (g && !g->leads))
        return;
    const nd_arg key = queue_key(l);
    nd_reply none = {.discard = true};
    nd_cmd c = {.store = e->store,
                .vshard = l->vshard,
                .now_ms = (int64_t)(e->stamp >> 16),
                .argv = &key,
                .argc = 1,
                .reply = &none};
    stream s;
    stream_open(&c, 0, &s);
    store_failed(e, c.fatal);
    if (!cmd_stopped(&c) && (!g || nd_clock_us() < g->lease_us))
        blocking_notify_last_id(e, who, s.meta.last);
}

static void remove_waiter(nd_engine *e, line *l, waiter **at)
{
    waiter *gone = *at;
    *at = gone->next;
    if (l->last == gone) {
        l->last = NULL;
        for (waiter *w = l->first; w; w = w->next)
            l->last = w;
    }
    l->unsure |= gone->woken;
    l->offered -= gone->woken && l->offered;
    free(gone);
    schedule_check(e->blocking, l); /* wakes the next waiter, or frees the queue */
}

void wait_queue_apply_operation(nd_engine *e, uint8_t what, uint8_t type, uint32_t vshard, const waiter *who,
                                const nd_arg *key, const nd_arg *group)
{
    line *l = find_or_create(e->blocking, type, vshard, key, group);
    if (what == WAIT_QUEUE_JOIN_AT_END)
        send_last_id(e, l, who);
    if (what == WAIT_QUEUE_JOIN || what == WAIT_QUEUE_JOIN_AT_END || what == WAIT_QUEUE_ASK_AGAIN) {
        add_waiter(e, l, who, what != WAIT_QUEUE_ASK_AGAIN);
        return;
    }
    waiter **at = &l->first;
    while (*at && !same_waiter(*at, who))
        at = &(*at)->next;
    if (!*at) {
        schedule_check(e->blocking, l);
    } else if (what == WAIT_QUEUE_LEAVE) {
        remove_waiter(e, l, at);
    } else if (what == WAIT_QUEUE_CONFIRM) {
        (*at)->unconfirmed = false;
        if (l->held_us)
            schedule_check(e->blocking, l);
    } else if ((*at)->woken) { /* another try is useless until the key changes */
        (*at)->woken = false;
        if ((*at)->version != l->version) {
            l->unsure = true;
            schedule_check(e->blocking, l);
        }
    }
}

/* ---- changes ---- */

static void wake_waiters_or_free_queue(nd_engine *e, line *l)
{
    blocking *b = e->blocking;
    nd_arg key = queue_key(l), group = group_name(l);
    l->changed = false;
    if (!l->first && !remote_set_any(&l->others)) {
        *find_queue(b, l->type, &key, &group) = l->next;
        b->n--;
        free(l);
        return;
    }
    if (group_if_follower(e, l)) {
        if (l->held_us)
            wake_waiters(e, l, 0, l->offered, false);
        if (l->first && l->unsure) {
            subscribe_at_leader(e, l);
            poll_if_cut_off(e, l);
        }
        return;
    }
    bool all_try;
    uint64_t n = l->requests ? count_for_joining_waiters(e, l, &all_try) : count_wakeable_waiters(e, l, &all_try);
    wake_waiters(e, l, l->requests, n, all_try);
    l->requests = l->leader = 0;
    if (n)
        notify_subscribers(e, l, n);
}

static void schedule_all_checks(blocking *b)
{
    b->all_changed = false;
    for (uint32_t i = 0; i < b->cap; i++)
        for (line *l = b->buckets[i]; l; l = l->next) {
            l->version++;
            l->unsure = true;
            schedule_check(b, l);
        }
}

void wait_queue_check_changed(nd_engine *e)
{
    if (e->blocking->all_changed)
        schedule_all_checks(e->blocking);
    while (e->blocking->changed) {
        line *l = e->blocking->changed;
        e->blocking->changed = l->next_changed;
        wake_waiters_or_free_queue(e, l);
    }
}

void blocking_on_key_change(nd_engine *e, const nd_arg *key)
{
    static const uint8_t types[] = {ND_TYPE_LIST, ND_TYPE_ZSET, WAIT_QUEUE_STREAM, WAIT_QUEUE_GROUP};
    for (uint32_t i = 0; i < sizeof types && blocking_has_waiters(e->blocking); i++)
        for (line *l = *bucket_of(e->blocking, types[i], key); l; l = l->next) {
            nd_arg own = queue_key(l);
            /* For a group that is led elsewhere, the leader reports the changes. */
            if (l->type != types[i] || !nd_bytes_equal(&own, key) || group_if_follower(e, l))
                continue;
            l->version++;
            schedule_check(e->blocking, l);
        }
}

void blocking_on_all_keys_changed(nd_engine *e) { e->blocking->all_changed = blocking_has_waiters(e->blocking); }

/* ---- cleanup ---- */

void wait_queue_peer_died(nd_engine *e, uint32_t worker)
{
    for (uint32_t i = 0; i < e->blocking->cap; i++)
        for (line *l = e->blocking->buckets[i]; l; l = l->next)
            for (waiter **at = &l->first; *at;)
                if ((*at)->src == worker + 1)
                    remove_waiter(e, l, at);
                else
                    at = &(*at)->next;
}

void wait_queue_free(nd_engine *e)
{
    blocking *b = e->blocking;
    for (uint32_t i = 0; i < b->cap; i++)
        while (b->buckets[i]) {
            line *l = b->buckets[i];
            b->buckets[i] = l->next;
            while (l->first) {
                waiter *w = l->first;
                l->first = w->next;
                free(w);
            }
            free(l);
        }
    free(b->buckets);
    free(b->message.p);
}
