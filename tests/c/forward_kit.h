/* forward_kit.h: carries forwarded commands between the nodes of cluster_kit.h, each of which commits at once. */
#ifndef ND_TESTS_FORWARD_KIT_H
#define ND_TESTS_FORWARD_KIT_H
#include "cluster_kit.h"

/* The nodes' messages to each other are brought there; returns how many. */
static inline uint32_t carry(cluster *c)
{
    uint32_t carried = 0;
    nd_remote_out out;
    for (uint32_t i = 0; i < NODES; i++)
        for (; nd_engine_next_outgoing_message(c->nodes[i].engine, &out); carried++) {
            worker *to = &c->nodes[out.member - 1];
            ND_ASSERT(out.n <= ND_ENTRY_BYTES_MAX + (1 << 20));
            if (c->cut[i][out.member - 1])
                continue;
            ND_ASSERT(
                nd_engine_remote_receive(to->engine, i + 1, out.kind, out.p, out.n, now_us, now_us / 1000 << 16) >= 0);
            commit(to);
            flush(to);
        }
    return carried;
}

/* Until the client has so many replies, or nothing happens any more. */
static inline void go_on(cluster *c, client *one, uint32_t wanted)
{
    uint32_t idle = 0;
    while (replies(one) < wanted && idle < 3) {
        uint32_t moved = (uint32_t)client_io(one) + carry(c);
        for (uint32_t i = 0; i < NODES; i++) {
            if (nd_engine_forwarding_resumed(c->nodes[i].engine))
                c->nodes[i].more = true;
            moved += (uint32_t)turn_if_called(&c->nodes[i], 5);
        }
        idle = moved ? 0 : idle + 1;
    }
}

static inline void hears(cluster *c, client *one, const char *text)
{
    uint32_t wanted = 0;
    for (const char *p = text; *p; p++)
        wanted += *p == '\n';
    one->in_len = 0;
    go_on(c, one, wanted);
    if (one->in_len != strlen(text) || memcmp(one->in, text, one->in_len) != 0)
        fprintf(stderr, "wanted: %s\nheard: %.*s\n", text, (int)one->in_len, one->in);
    ND_ASSERT(one->in_len == strlen(text) && memcmp(one->in, text, one->in_len) == 0);
}

/* Proposes the only open batch in term 1, and returns its group. */
static inline uint32_t propose_entry(nd_engine *e, uint64_t index)
{
    nd_wal_rec *record = nd_engine_sealed_records(e);
    ND_ASSERT(nd_engine_seal_batches(e, now_us / 1000 << 16, 0, now_us, 0) == 1);
    record->term = 1;
    record->index = index;
    nd_engine_on_batches_proposed(e, 1);
    return record->group;
}

static inline void overwrite_first_entry(nd_engine *e, uint32_t number, uint64_t term)
{
    nd_engine_cache_entry(e, number, 1, term, ND_WAL_NOOP, (const uint8_t *)"", 0);
    ND_ASSERT(nd_engine_commit(e, &(nd_commit){number, 1, 1}, 1, now_us) >= 0);
}

/* Node 1 leads group 1, and gets a lock on the key from node 2, which does not hear that it is held. Returns the client
 * whose transaction that is. */
static inline client lock_key_at_node_1(cluster *c, const char *key)
{
    char other[16], text[64];
    name_in(2, other);
    lead(c, 2);
    lead_group(c, 1, 1);
    client holder = connect_to(&c->nodes[1]);
    c->cut[0][1] = true;
    snprintf(text, sizeof text, "MSET %s 1 %s 2\r\n", other, key);
    say_raw(&holder, text);
    while (!c->nodes[0].engine->locked_n)
        go_on(c, &holder, 1);
    c->cut[0][1] = false;
    return holder;
}

/* Returns how many of the group's commands await a reply from another node. */
static inline uint32_t count_sent(const group *g)
{
    uint32_t n = 0;
    for (const forward_cmd *k = g->away.first; k; k = k->next)
        n += k->state == FORWARD_SENT;
    return n;
}

static inline uint32_t vshard_of(const char *key)
{
    return nd_vshard_of_key(&(nd_arg){(const uint8_t *)key, strlen(key)});
}
#endif
