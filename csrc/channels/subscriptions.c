/* subscriptions.c: see subscriptions.h. */
#include "channels/subscriptions.h"

#include "clients/clients.h"

typedef struct subscription {
    topic *topic;
    uint32_t place; /* the connection's index in topic.here */
} subscription;

typedef struct subscriptions { /* one per subscribed connection */
    subscription *v[PUBSUB_ALL_KINDS];
    uint32_t n[PUBSUB_ALL_KINDS], cap[PUBSUB_ALL_KINDS];
    uint64_t announced; /* number of the change that announced its newest subscription */
} subscriptions;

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

static bool has_no_channels(const subscriptions *s) { return !(s->n[0] || s->n[1] || s->n[2]); }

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
    e->m->info.subscribed += kind != PUBSUB_MONITOR && has_no_channels(s);
    list_push(&t->places, s->n[kind]);
    s->v[kind][s->n[kind]++] = (subscription){t, t->here.n};
    list_push(&t->here, c->idx);
    e->pubsub->subscriptions++;
    send_topic_counts(e, t);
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
    e->m->info.subscribed -= kind != PUBSUB_MONITOR && has_no_channels(s);
    send_topic_counts(e, t);
    drop_topic_if_unused(e, t);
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

void write_push_header(nd_reply *r, uint32_t n)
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

void start_monitoring(nd_engine *e, conn *c, nd_reply *r)
{
    subscribe(e, c, PUBSUB_MONITOR, &(nd_arg){(const uint8_t *)"", 0});
    c->listens = true;
    nd_reply_simple(r, "OK");
}

void change_subscriptions(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, nd_reply *r)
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

void release_subscribe_replies(nd_engine *e)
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
