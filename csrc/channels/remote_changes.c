/* remote_changes.c: see remote_changes.h. The messages have a name and a body, as in pubsub.c:
 *
 *   SUBSCRIBE   name: 1024 bits, the vShards that are wanted from now on
 *   CONFIRM     name: 1024 bits, those of them that the sender leads; body: u64 count of KEY and ALL so far
 *   KEY         name: the key, with the prefix of its database
 *   ALL         body: u8 1 = a database was emptied, 0 = a snapshot was installed
 */
#include "channels/remote_changes.h"

#include <string.h>

#include "base/database.h"
#include "channels/pubsub.h"
#include "channels/tracking.h"
#include "engine/entry.h"
#include "engine/group.h"

#define RENEW_US 500000
#define CONFIRMED_US 2000000  /* lifetime of a confirmation */
#define SUBSCRIBED_US 5000000 /* lifetime of a subscription */
#define WORDS (ND_VSHARDS / 64)

static const nd_arg NOTHING = {(const uint8_t *)"", 0};

static bool vshard_set_has(const vshard_set *s, uint32_t vshard) { return s->words[vshard / 64] >> vshard % 64 & 1; }

static void vshard_set_add(vshard_set *s, uint32_t vshard) { s->words[vshard / 64] |= 1ull << vshard % 64; }

/* Whether `a` has a vShard that `b` lacks. */
static bool has_vshards_missing_from(const vshard_set *a, const vshard_set *b)
{
    uint64_t more = 0;
    for (uint32_t i = 0; i < WORDS; i++)
        more |= a->words[i] & ~b->words[i];
    return more != 0;
}

static nd_arg vshard_set_bytes(const vshard_set *s) { return (nd_arg){(const uint8_t *)s, sizeof *s}; }

/* ---- the leader ---- */

static change_subscriber *subscriber_of(nd_engine *e, uint32_t number, uint32_t vshard)
{
    change_subscriber *s = &e->remote_changes->subscribers[number];
    return remote_set_has(&e->remote_changes->subscribed, number) && vshard_set_has(&s->vshards, vshard) ? s : NULL;
}

static void send_change(nd_engine *e, uint32_t number, uint8_t kind, const nd_arg *name, const nd_arg *body)
{
    e->remote_changes->subscribers[number].sent++;
    pubsub_send_to_member(e, e->remotes[number].member, kind, name, body);
}

void remote_changes_send_key(nd_engine *e, uint32_t vshard, const nd_arg *key)
{
    for (uint32_t i = 0; i < e->remotes_n && !nd_key_is_hidden(key); i++)
        if (subscriber_of(e, i, vshard))
            send_change(e, i, REMOTE_CHANGES_KEY, key, &NOTHING);
}

void remote_changes_mark_vshard(nd_engine *e, uint32_t vshard, bool flushed)
{
    for (uint32_t i = 0; i < e->remotes_n; i++) {
        change_subscriber *s = subscriber_of(e, i, vshard);
        if (!s)
            continue;
        *(flushed ? &s->flushed : &s->lost) = true;
        e->remote_changes->has_pending_flush = true;
    }
}

void remote_changes_flush(nd_engine *e)
{
    for (uint32_t i = 0; e->remote_changes->has_pending_flush && i < e->remotes_n; i++) {
        change_subscriber *s = &e->remote_changes->subscribers[i];
        const uint8_t flushed = s->flushed;
        const nd_arg body = {&flushed, 1};
        if (s->flushed || s->lost)
            send_change(e, i, REMOTE_CHANGES_ALL, &NOTHING, &body);
        s->flushed = s->lost = false;
    }
    e->remote_changes->has_pending_flush = false;
}

static void handle_subscription(nd_engine *e, uint32_t number, const vshard_set *wanted)
{
    change_subscriber *s = &e->remote_changes->subscribers[number];
    vshard_set led = {0};
    s->sent +=
        has_vshards_missing_from(wanted, &s->vshards); /* earlier changes of newly added vShards count as dropped */
    s->vshards = *wanted;
    s->until_us = e->now_us + SUBSCRIBED_US;
    remote_set_assign_bit(&e->remote_changes->subscribed, number, true);
    for (uint32_t v = e->vshard_first; v <= e->vshard_last; v++)
        if (vshard_set_has(wanted, v) && vshard_group(e, v)->leads && !vshard_group(e, v)->halted)
            vshard_set_add(&led, v);
    const nd_arg name = vshard_set_bytes(&led), count = {(const uint8_t *)&s->sent, sizeof s->sent};
    pubsub_send_to_member(e, e->remotes[number].member, REMOTE_CHANGES_CONFIRM, &name, &count);
}

static void end_subscription(nd_engine *e, uint32_t number)
{
    e->remote_changes->subscribers[number].vshards = (vshard_set){0};
    remote_set_assign_bit(&e->remote_changes->subscribed, number, false);
}

void remote_changes_tick(nd_engine *e)
{
    for (uint32_t i = 0; i < e->remotes_n && remote_changes_has_subscribers(e); i++)
        if (e->now_us > e->remote_changes->subscribers[i].until_us)
            end_subscription(e, i);
}

/* ---- the subscriber ---- */

int nd_engine_has_trackers(const nd_engine *e) { return tracking_is_active(e->tracking); }

static void on_subscription_confirmed(nd_engine *e, change_source *s, const vshard_set *led, uint64_t sent)
{
    if (sent != s->received || has_vshards_missing_from(led, &s->confirmed))
        tracking_on_missed_changes(e);
    s->received = sent;
    s->confirmed = *led;
    s->confirmed_us = e->now_us;
}

/* Subscribes to those of the `uncovered` vShards that the remote leads, and removes those from the set that need no flush now. */
static void subscribe(nd_engine *e, uint32_t number, vshard_set *uncovered)
{
    change_source *s = &e->remote_changes->sources[number];
    vshard_set wanted = {0};
    for (uint32_t v = e->vshard_first; v <= e->vshard_last; v++)
        if (vshard_set_has(uncovered, v) && vshard_group(e, v)->leader == e->remotes[number].member)
            vshard_set_add(&wanted, v);
    const bool is_due = e->now_us - s->asked_us >= RENEW_US && has_vshards_missing_from(&wanted, &(vshard_set){0});
    for (uint32_t i = 0; i < WORDS; i++) {
        const uint64_t confirmed = e->now_us - s->confirmed_us < CONFIRMED_US ? s->confirmed.words[i] : 0;
        /* The confirmation of a vShard that is asked for now for the first time will cause a flush. */
        uncovered->words[i] &= ~(wanted.words[i] & (confirmed | ~s->asked.words[i]));
    }
    if (is_due || has_vshards_missing_from(&wanted, &s->asked)) {
        const nd_arg name = vshard_set_bytes(&wanted);
        pubsub_send_to_member(e, e->remotes[number].member, REMOTE_CHANGES_SUBSCRIBE, &name, &NOTHING);
        s->asked_us = e->now_us;
    }
    s->asked = wanted;
    for (uint32_t i = 0; i < WORDS; i++)
        s->confirmed.words[i] &= wanted.words[i];
}

void nd_engine_subscribe_changes(nd_engine *e, const uint32_t *replicated, uint32_t n, uint64_t now_us)
{
    bool is_replicated[ND_GROUPS_MAX] = {0};
    vshard_set uncovered = {0};
    e->now_us = now_us;
    for (uint32_t i = 0; i < n; i++)
        is_replicated[replicated[i]] = true;
    for (uint32_t v = e->vshard_first; v <= e->vshard_last; v++) {
        const group *g = replicated_group_of(e, v);
        if (g && (g->halted || !g->applied || !is_replicated[group_number_of_vshard(e, v)]))
            vshard_set_add(&uncovered, v);
    }
    for (uint32_t i = 0; i < e->remotes_n; i++)
        if (e->remotes[i].up)
            subscribe(e, i, &uncovered);
    if (has_vshards_missing_from(&uncovered, &(vshard_set){0}))
        tracking_on_missed_changes(e);
}

/* ---- both ---- */

void remote_changes_on_link_change(nd_engine *e, uint32_t number)
{
    end_subscription(e, number);
    e->remote_changes->sources[number].confirmed = (vshard_set){0};
}

bool remote_changes_receive(nd_engine *e, uint32_t member, uint8_t kind, const nd_arg *name, const nd_arg *message)
{
    const remote *from = remote_find_or_add(e, member);
    vshard_set vshards;
    if (!from)
        return false;
    const uint32_t number = (uint32_t)(from - e->remotes);
    change_source *source = &e->remote_changes->sources[number];
    if (kind == REMOTE_CHANGES_KEY || kind == REMOTE_CHANGES_ALL) {
        source->received++;
        if (kind == REMOTE_CHANGES_KEY)
            tracking_on_key_change(e, name);
        else
            (message->len && message->ptr[0] ? tracking_on_flushdb : tracking_on_missed_changes)(e);
        return true;
    }
    if (name->len != sizeof vshards || message->len != (kind == REMOTE_CHANGES_CONFIRM ? 8 : 0))
        return false;
    memcpy(&vshards, name->ptr, sizeof vshards);
    if (kind == REMOTE_CHANGES_CONFIRM)
        on_subscription_confirmed(e, source, &vshards, get64(message->ptr));
    else
        handle_subscription(e, number, &vshards);
    return true;
}
