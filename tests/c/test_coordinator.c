/* test_coordinator.c: transactions over several groups of three nodes, with the nodes' own code from the clients' sockets to the rows: leaders
 * change at any moment, old ones do not know it, lanes are cut, nodes die. The groups' logs are kept here, as Raft would keep them.
 *
 * Each transaction appends its number to several lists. Afterwards it is in all of them or in none, as its client was told; and there
 * is one order of all commands that explains every answer, and in which none comes before one that was answered when it began.
 *
 * Some reads may be answered by any node, with values of a certain age. They find all that anybody had seen so long ago, and all
 * that their own client has written.
 */
#include "worker_kit.h"
#include "base/clock.h"
#include "commands/txn_records.h"
#include "groups/queues/forward.h"
#include "groups/vshard/follower_read.h"
#include "groups/receive.h"
#include "groups/replica.h"
#include "groups/txn/coordinator_state.h"

#define NODES 3u
#define LOGS (GROUPS / WORKERS)
#define KEYS 6u
#define CLIENTS 8u
#define READERS 2u /* of them; the others write too */
#define TXNS_MAX 600u
#define MARK 5u /* bytes of a transaction's number in a list */

typedef struct entry {
    uint64_t term;
    uint32_t kind, len;
    uint8_t *p;
    uint32_t node, life; /* whose batch it is */
} entry;

typedef struct group_log {
    entry *v; /* from 1 on */
    uint32_t n, cap, committed;
    uint32_t leader; /* node + 1; 0 = nobody */
    uint64_t term;
    uint32_t first; /* index of the leader's first entry */
} group_log;

typedef struct replica {
    uint32_t has, applied; /* entries of the log in its tail; and in its rows */
    uint32_t last;         /* of what it has proposed in vain */
    uint64_t term;         /* of whom it takes for the leader */
    bool leads, leased;
} replica;

typedef struct letter {
    struct letter *next;
    uint32_t kind;
    uint64_t n;
    uint8_t p[];
} letter;

enum outcome { OPEN, DONE, UNDONE, UNKNOWN };

typedef struct txn { /* or a read */
    enum outcome outcome;
    uint32_t begun, ended; /* at which event */
    uint32_t client;
    uint64_t begun_us, ended_us;
    uint64_t stale_us; /* so old may be what it reads; 0 = it is the newest */
    uint32_t keys[KEYS], n;
    uint32_t seen[KEYS]; /* length of the list afterwards */
    bool reads, watches;
    uint32_t watched; /* length of the first list before */
} txn;

typedef struct world {
    worker nodes[NODES];
    kit kits[NODES];
    char paths[NODES][64];
    uint32_t lives[NODES];
    bool up[NODES];
    bool cut[NODES][NODES];
    letter *letters[NODES][NODES];
    group_log logs[LOGS];
    replica replicas[NODES][LOGS];
    client clients[CLIENTS];
    uint32_t at[CLIENTS], busy[CLIENTS]; /* node; transaction + 1 */
    uint32_t wanted[CLIENTS];
    txn txns[TXNS_MAX];
    uint32_t txns_n, event;
    uint64_t seed, ticked_us, stale_reads;
    bool kind;
    bool forgets_conflicts; /* so that many transactions with watches get conditional commit records */
} world;

static char names[KEYS][16];

static uint32_t draw(world *w, uint32_t below)
{
    w->seed = w->seed * 6364136223846793005u + 1442695040888963407u;
    return (uint32_t)(w->seed >> 33) % below;
}

/* ---- logs ---- */

static void append(group_log *l, entry x)
{
    if (l->n + 2 > l->cap)
        ND_ASSERT((l->v = realloc(l->v, (l->cap = l->cap * 2 + 256) * sizeof *l->v)) != NULL);
    l->v[++l->n] = x;
}

static void tell(world *w, uint32_t node, uint32_t g)
{
    const replica *r = &w->replicas[node][g];
    const group_log *l = &w->logs[g];
    nd_engine_set_role(w->nodes[node].engine, g, r->leads,
                       !r->leads   ? 0
                       : r->leased ? UINT64_MAX
                                   : 0,
                       r->term,
                       r->leads             ? node + 1
                       : r->term == l->term ? l->leader
                                            : 0);
}

/* A replica hears who leads. */
static void hear(world *w, uint32_t node, uint32_t g)
{
    replica *r = &w->replicas[node][g];
    if (r->term == w->logs[g].term)
        return;
    r->leads = r->leased = false;
    r->term = w->logs[g].term;
    tell(w, node, g);
}

/* The replica gets those entries of the log that it has not yet, up to `last`. */
static void bring(world *w, uint32_t node, uint32_t g, uint32_t last)
{
    replica *r = &w->replicas[node][g];
    for (; r->has < last; r->has++) {
        const entry *x = &w->logs[g].v[r->has + 1];
        if (x->node != node || x->life != w->lives[node])
            nd_engine_cache_entry(w->nodes[node].engine, g, r->has + 1, x->term, x->kind, x->p, x->len);
    }
}

typedef struct held {
    nd_lock lock;
    uint64_t hash;
} held;

static void look_at_locks(const world *w, uint32_t node, held out[KEYS])
{
    for (uint32_t k = 0; k < KEYS; k++) {
        const nd_arg name = {(const uint8_t *)names[k], (uint32_t)strlen(names[k])};
        const uint32_t vshard = nd_vshard_of_key(&name);
        ND_ASSERT(nd_lock_get(w->nodes[node].store, vshard, &out[k].lock) >= 0);
        out[k].hash = nd_store_hash(w->nodes[node].store, vshard);
    }
}

static void apply(world *w, uint32_t node, uint32_t g, uint32_t most)
{
    replica *r = &w->replicas[node][g];
    const group_log *l = &w->logs[g];
    uint32_t last = r->applied + most < l->committed ? r->applied + most : l->committed;
    if (last <= r->applied)
        return;
    if (r->leads) /* entries come from who leads by now */
        hear(w, node, g);
    bring(w, node, g, last);
    for (; r->applied < last; r->applied++) {
        held before[KEYS], after[KEYS];
        nd_commit c = {g, r->applied + 1, r->applied + 1};
        look_at_locks(w, node, before);
        ND_ASSERT(nd_engine_commit(w->nodes[node].engine, &c, 1, now_us) >= 0);
        look_at_locks(w, node, after);
        for (uint32_t k = 0; k < KEYS; k++) /* nothing but its slice changes a locked vShard */
            ND_ASSERT(!before[k].lock.open || !after[k].lock.open || before[k].hash == after[k].hash ||
                      nd_tx_cmp(&before[k].lock.last, &after[k].lock.last) != 0);
    }
    w->nodes[node].more = true;
    if (r->leads && !r->leased && r->term == l->term && r->applied >= l->first) {
        r->leased = true;
        tell(w, node, g);
    }
}

static void propose(world *w, uint32_t node)
{
    nd_engine *e = w->nodes[node].engine;
    nd_wal_rec *recs = nd_engine_sealed_records(e);
    int n = nd_engine_seal_batches(e, now_us / 1000 << 16, w->seed, now_us, 0);
    for (int i = 0; i < n; i++) {
        const uint32_t g = recs[i].group;
        replica *r = &w->replicas[node][g];
        group_log *l = &w->logs[g];
        if (r->leads && !w->kind && draw(w, 40) == 0) {
            recs[i].index = 0;
            recs[i].term = ND_TEXT_OVERLOAD; /* and the batches behind it are taken */
        } else if (r->leads && r->term == l->term) {
            entry x = {l->term, ND_WAL_DATA, recs[i].len, malloc(recs[i].len), node, w->lives[node]};
            ND_ASSERT(x.p && r->has == l->n);
            memcpy(x.p, recs[i].data, x.len);
            append(l, x);
            recs[i].term = l->term;
            recs[i].index = r->has = l->n;
        } else if (r->leads) { /* it does not know that nobody listens any more */
            recs[i].term = r->term;
            recs[i].index = ++r->last;
        } else {
            recs[i].index = 0;
            recs[i].term = ND_TEXT_DEPOSED;
        }
    }
    nd_engine_on_batches_proposed(e, (uint32_t)n);
}

static void turn_of(world *w, uint32_t node)
{
    ND_ASSERT(nd_engine_poll(w->nodes[node].engine, now_us, now_us / 1000 << 16, 1) >= 0);
    for (uint32_t i = 0; i < 3; i++)
        propose(w, node);
    nd_engine_flush(w->nodes[node].engine, now_us);
}

/* Entries that the old leader has proposed are lost but for the first of them, and the new one begins with an entry of its own. */
static void elect(world *w, uint32_t g, uint32_t node)
{
    group_log *l = &w->logs[g];
    replica *r = &w->replicas[node][g];
    uint32_t stays = l->committed + draw(w, l->n - l->committed + 1);
    for (uint32_t i = 0; l->leader && i < NODES; i++)
        if (w->up[i] && w->replicas[i][g].leads) { /* its lease is over before */
            if (w->replicas[i][g].term == l->term)
                w->replicas[i][g].last = l->n;
            w->replicas[i][g].leased = false;
            nd_engine_set_role(w->nodes[i].engine, g, 1, 1, w->replicas[i][g].term, i + 1);
        }
    for (; l->n > stays; l->n--)
        free(l->v[l->n].p);
    for (uint32_t i = 0; i < NODES; i++)
        w->replicas[i][g].has = w->replicas[i][g].has < stays ? w->replicas[i][g].has : stays;
    l->term++;
    l->leader = node + 1;
    bring(w, node, g, l->n);
    append(l, (entry){l->term, ND_WAL_NOOP, 0, malloc(1), NODES, 0});
    l->first = l->n;
    bring(w, node, g, l->n);
    r->leads = true;
    r->leased = false;
    r->term = l->term;
    tell(w, node, g);
}

/* ---- nodes ---- */

static void drop_letters(world *w, uint32_t a, uint32_t b)
{
    while (w->letters[a][b]) {
        letter *next = w->letters[a][b]->next;
        free(w->letters[a][b]);
        w->letters[a][b] = next;
    }
}

static void lane(world *w, uint32_t a, uint32_t b, bool up)
{
    w->cut[a][b] = w->cut[b][a] = !up;
    drop_letters(w, a, b);
    drop_letters(w, b, a);
    if (w->up[a])
        nd_engine_set_remote_connected(w->nodes[a].engine, b + 1, up);
    if (w->up[b])
        nd_engine_set_remote_connected(w->nodes[b].engine, a + 1, up);
}

static void carry(world *w, uint32_t from)
{
    nd_remote_out out;
    while (nd_engine_next_outgoing_message(w->nodes[from].engine, &out)) {
        const uint32_t to = out.member - 1;
        letter *m = malloc(sizeof *m + out.n), **last = &w->letters[from][to];
        ND_ASSERT(m);
        *m = (letter){.kind = out.kind, .n = out.n};
        memcpy(m->p, out.p, out.n);
        if (w->cut[from][to] || !w->up[to]) {
            free(m);
            continue;
        }
        while (*last)
            last = &(*last)->next;
        *last = m;
    }
}

static void receive(world *w, uint32_t from, uint32_t to)
{
    letter *m = w->letters[from][to];
    if (!m || !w->up[to])
        return;
    w->letters[from][to] = m->next;
    ND_ASSERT(
        nd_engine_remote_receive(w->nodes[to].engine, from + 1, m->kind, m->p, m->n, now_us, now_us / 1000 << 16) >= 0);
    free(m);
}

static void start_node(world *w, uint32_t node)
{
    the_kit = w->kits[node];
    strcpy(dirs[0], "/tmp/nd_spread_XXXXXX");
    ND_ASSERT(mkdtemp(dirs[0]) != NULL);
    strcpy(w->paths[node], dirs[0]);
    worker_start(&w->nodes[node], 0, ++w->lives[node]);
    nd_engine *e = w->nodes[node].engine;
    nd_engine_set_error_text(e, ND_TEXT_DEPOSED, "TRYAGAIN deposed");
    w->up[node] = true;
    for (uint32_t g = 0; g < LOGS; g++) {
        nd_engine_set_replicated(e, g, 1);
        w->replicas[node][g] = (replica){0};
        tell(w, node, g);
    }
}

static void end_node(world *w, uint32_t node)
{
    char text[96];
    w->stale_reads += w->nodes[node].engine->m->commands_stale;
    worker_end(&w->nodes[node]);
    snprintf(text, sizeof text, "rm -r %s", w->paths[node]);
    ND_ASSERT(system(text) == 0);
    w->up[node] = false;
}

/* ---- clients ---- */

/* Whole replies at the beginning of what came, up to `most`; returns where they end, 0 = some are not there yet. */
static size_t replies_end(const client *c, size_t at, uint32_t most)
{
    for (; most; most--) {
        const uint8_t *end = memchr(c->in + at, '\n', c->in_len - at);
        if (at >= c->in_len || !end)
            return 0;
        long long n = atoll((const char *)c->in + at + 1);
        uint8_t kind = c->in[at];
        at = (size_t)(end - c->in) + 1;
        if (kind == '$' && n >= 0)
            at += (size_t)n + 2;
        if (kind == '*' && n > 0 && !(at = replies_end(c, at, (uint32_t)n)))
            return 0;
        if (at > c->in_len)
            return 0;
    }
    return at;
}

/* From now on the client reads values of at most that age; false: its node has not accepted it yet. */
static bool read_stale(const world *w, uint32_t number, uint32_t ms)
{
    nd_engine *e = w->nodes[w->at[number]].engine;
    struct sockaddr_in own, peer;
    socklen_t len = sizeof own;
    ND_ASSERT(getsockname(w->clients[number].fd, (struct sockaddr *)&own, &len) == 0);
    for (uint32_t i = 0; i < e->cfg.connections_max; i++)
        if (e->conns[i] && getpeername(e->conns[i]->fd, (struct sockaddr *)&peer, &len) == 0 &&
            peer.sin_port == own.sin_port)
            return nd_engine_set_conn_staleness(e, i, e->conns[i]->origin.gen, ms) == 1;
    return false;
}

static void begin(world *w, uint32_t number)
{
    client *c = &w->clients[number];
    txn *t = &w->txns[w->txns_n++];
    *t = (txn){.begun = ++w->event,
               .client = number,
               .begun_us = now_us,
               .ended_us = UINT64_MAX,
               .n = 1 + draw(w, 3),
               .reads = number < READERS || draw(w, 4) == 0};
    const uint32_t stale_ms = t->reads && draw(w, 4) ? 20 + draw(w, draw(w, 2) ? 80 : 900) : 0;
    if (read_stale(w, number, stale_ms) && stale_ms) {
        t->stale_us = stale_ms * 1000;
        t->n = 1;
    }
    for (uint32_t i = 0; i < t->n; i++) {
        bool twice = true;
        while (twice) {
            twice = false;
            t->keys[i] = draw(w, KEYS);
            for (uint32_t k = 0; k < i; k++)
                twice |= t->keys[k] == t->keys[i];
        }
    }
    t->watches = !t->reads && draw(w, 3) == 0;
    char *p = (char *)c->out + c->out_len, *start = p;
    if (t->watches)
        p += sprintf(p, "WATCH %s\r\nMGET %s\r\n", names[t->keys[0]], names[t->keys[0]]);
    p += sprintf(p, t->reads ? "MGET" : "MULTI\r\n");
    for (uint32_t i = 0; i < t->n; i++)
        p += t->reads ? sprintf(p, " %s", names[t->keys[i]])
                      : sprintf(p, "APPEND %s %05u\r\n", names[t->keys[i]], w->txns_n - 1);
    p += sprintf(p, t->reads ? "\r\n" : "EXEC\r\n");
    c->out_len += (size_t)(p - start);
    w->wanted[number] = t->reads ? 1 : 2 + t->n + 2 * t->watches;
    w->busy[number] = w->txns_n;
}

static void look_at_answer(world *w, uint32_t number)
{
    client *c = &w->clients[number];
    txn *t = &w->txns[w->busy[number] - 1];
    size_t all = replies_end(c, 0, w->wanted[number]);
    if (!all)
        return;
    ND_ASSERT(all == c->in_len);
    const uint8_t *last = c->in + replies_end(c, 0, w->wanted[number] - 1);
    t->ended = ++w->event;
    t->ended_us = now_us;
    t->outcome = *last == '*' && last[1] != '-'                    ? DONE
                 : strncmp((const char *)last, "-UNKNOWN", 8) == 0 ? UNKNOWN
                                                                   : UNDONE;
    if (t->watches) {
        const uint8_t *before = c->in + replies_end(c, 0, 1);
        t->watched = before[0] == '*' ? (uint32_t)atoi((const char *)memchr(before, '\n', 8) + 2) / MARK : UINT32_MAX;
        t->watched = before[0] == '*' && before[5] == '-' ? 0 : t->watched;
        t->watched = c->in[0] == '-' ? UINT32_MAX : t->watched; /* nothing was watched */
    }
    for (uint32_t i = 0; i < t->n && t->outcome == DONE; i++) {
        last = (const uint8_t *)memchr(last, '\n', 16) + 1;
        int seen = atoi((const char *)last + 1);
        t->seen[i] = seen > 0 ? (uint32_t)seen / MARK : 0;
        ND_ASSERT(*last == (t->reads ? '$' : ':'));
        if (t->reads && seen >= 0)
            last = (const uint8_t *)memchr(last, '\n', 16) + 1 + seen;
    }
    c->in_len = 0;
    w->busy[number] = 0;
}

static void connect_somewhere(world *w, uint32_t number)
{
    uint32_t node = draw(w, NODES);
    while (!w->up[node])
        node = (node + 1) % NODES;
    w->clients[number] = connect_to(&w->nodes[node]);
    w->at[number] = node;
}

static void kill_node(world *w, uint32_t node)
{
    for (uint32_t i = 0; i < NODES; i++)
        if (i != node)
            lane(w, i, node, false);
    end_node(w, node);
    for (uint32_t i = 0; i < CLIENTS; i++)
        if (w->at[i] == node) {
            client_end(&w->clients[i]);
            if (w->busy[i])
                w->txns[w->busy[i] - 1].outcome = UNKNOWN;
            if (w->busy[i])
                w->txns[w->busy[i] - 1].ended = UINT32_MAX;
            w->busy[i] = 0;
            connect_somewhere(w, i);
        }
    start_node(w, node);
    for (uint32_t i = 0; i < NODES; i++)
        if (i != node)
            lane(w, i, node, true);
    for (uint32_t g = 0; g < LOGS; g++)
        if (w->logs[g].leader == node + 1)
            elect(w, g, (node + 1 + draw(w, 2)) % NODES);
}

/* ---- what happens ---- */

static void fault(world *w)
{
    uint32_t a = draw(w, NODES), b = (a + 1 + draw(w, NODES - 1)) % NODES, what = draw(w, 10);
    if (what < 5) {
        elect(w, draw(w, 2) ? 0 : draw(w, LOGS), a);
    } else if (what < 9) {
        lane(w, a, b, w->cut[a][b]);
    } else {
        kill_node(w, a);
    }
}

static void tick(world *w)
{
    nd_clock_set(now_us += 1000 + draw(w, 30000));
    if (now_us - w->ticked_us < 100000)
        return;
    w->ticked_us = now_us;
    for (uint32_t i = 0; i < NODES; i++) {
        ND_ASSERT(nd_engine_check_timeouts(w->nodes[i].engine, now_us) >= 0);
        for (uint32_t g = 0; g < LOGS; g++)
            if (w->replicas[i][g].leads && w->replicas[i][g].leased)
                tell(w, i, g); /* as leases are told anew all the time */
    }
}

static void step(world *w, uint32_t txns)
{
    uint32_t node = draw(w, NODES), other = draw(w, NODES), g = draw(w, LOGS), one = draw(w, CLIENTS);
    group_log *l = &w->logs[g];
    if (w->busy[one]) {
        client_io(&w->clients[one]);
        look_at_answer(w, one);
    } else if (w->txns_n < txns) {
        begin(w, one);
        client_io(&w->clients[one]);
    }
    if (w->forgets_conflicts && draw(w, 4) == 0)
        w->nodes[node].engine->coordinator->queue.judged_left = 0;
    turn_of(w, node);
    carry(w, node);
    receive(w, node, other);
    receive(w, other, node);
    if (l->leader && l->committed < l->n)
        l->committed += 1 + draw(w, l->n - l->committed);
    apply(w, node, g, w->kind ? UINT32_MAX / 2 : draw(w, 4));
    if (l->leader)
        apply(w, l->leader - 1, g, UINT32_MAX / 2);
    if (w->kind || draw(w, 20) == 0)
        hear(w, node, g);
    if (w->kind || draw(w, 4) == 0)
        tick(w);
    if (!w->kind && draw(w, 150) == 0)
        fault(w);
}

static bool rests(world *w)
{
    for (uint32_t i = 0; i < CLIENTS; i++)
        if (w->busy[i])
            return false;
    for (uint32_t i = 0; i < NODES; i++)
        for (uint32_t g = 0; g < LOGS; g++)
            if (w->replicas[i][g].applied < w->logs[g].n)
                return false;
    uint64_t epoch;
    nd_tx *kept;
    int left = nd_list_commit_records(w->nodes[0].store, &epoch, &kept);
    free(kept);
    for (uint32_t v = 0; v < ND_VSHARDS / WORKERS && !left; v++) {
        nd_lock lock;
        ND_ASSERT(nd_lock_get(w->nodes[0].store, v, &lock) >= 0);
        left += lock.open != 0;
    }
    return !left;
}

static void tell_what_waits(const world *w)
{
    for (uint32_t i = 0; i < CLIENTS; i++)
        if (w->busy[i])
            fprintf(stderr, "transaction %u of node %u waits\n", w->busy[i] - 1, w->at[i]);
    for (uint32_t i = 0; i < NODES; i++)
        for (uint32_t g = 0; g < LOGS; g++)
            fprintf(stderr, "node %u group %u: %u of %u applied, leads %d %d, term %llu %llu\n", i, g,
                    w->replicas[i][g].applied, w->logs[g].n, w->replicas[i][g].leads, w->replicas[i][g].leased,
                    (unsigned long long)w->replicas[i][g].term, (unsigned long long)w->logs[g].term);
    for (uint32_t v = 0; v < ND_VSHARDS / WORKERS; v++) {
        nd_lock lock;
        nd_lock_get(w->nodes[0].store, v, &lock);
        if (lock.open)
            fprintf(stderr, "vShard %u is locked by %llu-%llu\n", v, (unsigned long long)lock.last.epoch,
                    (unsigned long long)lock.last.count);
    }
}

/* ---- what is true afterwards ---- */

static uint32_t list_of(const world *w, uint32_t key, uint32_t list[TXNS_MAX])
{
    nd_row row;
    nd_arg name = {(const uint8_t *)names[key], (uint32_t)strlen(names[key])};
    int found = nd_store_get(w->nodes[0].store, nd_vshard_of_key(&name), &name, 0, false, &row);
    uint32_t n = found == 1 ? row.len / MARK : 0;
    for (uint32_t i = 0; i < n; i++) {
        char text[MARK + 1] = {0};
        memcpy(text, row.val + i * MARK, MARK);
        list[i] = (uint32_t)atoi(text);
    }
    return n;
}

/* before[a][b]: a comes before b. */
static void find_cycle(const world *w, uint8_t (*before)[TXNS_MAX])
{
    static uint32_t waits[TXNS_MAX], ready[TXNS_MAX];
    uint32_t n = 0;
    for (uint32_t b = 0; b < w->txns_n; b++) {
        waits[b] = 0;
        for (uint32_t a = 0; a < w->txns_n; a++)
            waits[b] += before[a][b];
        if (!waits[b])
            ready[n++] = b;
    }
    for (uint32_t i = 0; i < n; i++)
        for (uint32_t b = 0; b < w->txns_n; b++)
            if (before[ready[i]][b] && --waits[b] == 0)
                ready[n++] = b;
    ND_ASSERT(n == w->txns_n);
}

/* Since when the transaction is known to somebody: its own client, or one that has read a value of it. */
static uint64_t known_us(const world *w, uint32_t number, uint32_t lists[KEYS][TXNS_MAX])
{
    uint64_t since_us = w->txns[number].outcome == DONE ? w->txns[number].ended_us : UINT64_MAX;
    for (uint32_t i = 0; i < w->txns_n; i++) {
        const txn *t = &w->txns[i];
        for (uint32_t k = 0; k < t->n && t->reads && t->outcome == DONE && t->ended_us < since_us; k++)
            for (uint32_t at = 0; at < t->seen[k]; at++)
                if (lists[t->keys[k]][at] == number)
                    since_us = t->ended_us;
    }
    return since_us;
}

static void judge_stale(const world *w, uint32_t lists[KEYS][TXNS_MAX], const uint32_t n[KEYS])
{
    for (uint32_t i = 0; i < w->txns_n; i++) {
        const uint64_t since_us = w->txns[i].reads ? UINT64_MAX : known_us(w, i, lists);
        for (uint32_t k = 0; k < w->txns_n; k++) {
            const txn *t = &w->txns[k];
            const bool own =
                w->txns[i].outcome == DONE && t->client == w->txns[i].client && w->txns[i].ended < t->begun;
            if (!t->stale_us || t->outcome != DONE || (!own && since_us > t->begun_us - t->stale_us))
                continue;
            for (uint32_t at = t->seen[0]; at < n[t->keys[0]]; at++)
                if (lists[t->keys[0]][at] == i) {
                    fprintf(stderr, "read %u of at most %llu us misses transaction %u%s\n", k,
                            (unsigned long long)t->stale_us, i, own ? ", its own client's" : "");
                    ND_ASSERT(!"it is not too old");
                }
        }
    }
}

static void judge(const world *w)
{
    static uint32_t lists[KEYS][TXNS_MAX], n[KEYS];
    static uint8_t before[TXNS_MAX][TXNS_MAX];
    memset(before, 0, sizeof before);
    for (uint32_t k = 0; k < KEYS; k++)
        n[k] = list_of(w, k, lists[k]);
    for (uint32_t i = 0; i < w->txns_n; i++) {
        const txn *t = &w->txns[i];
        uint32_t found = 0;
        for (uint32_t k = 0; k < t->n; k++) {
            const uint32_t *list = lists[t->keys[k]], len = n[t->keys[k]];
            for (uint32_t at = 0; at < len && !t->reads; at++)
                if (list[at] == i) {
                    found++;
                    ND_ASSERT(t->outcome != DONE || t->seen[k] == at + 1);
                    if (t->outcome == DONE && t->watches && !k && t->watched != UINT32_MAX && t->watched != at) {
                        fprintf(stderr, "transaction %u of %u lists watched %s with %u entries, and found %u\n", i,
                                t->n, names[t->keys[0]], t->watched, at);
                        ND_ASSERT(!"it has changed");
                    }
                    if (at)
                        before[list[at - 1]][i] = 1;
                }
            ND_ASSERT(t->outcome != DONE || t->seen[k] <= len);
            if (t->reads && t->outcome == DONE && !t->stale_us) {
                if (t->seen[k])
                    before[list[t->seen[k] - 1]][i] = 1;
                if (t->seen[k] < len)
                    before[i][list[t->seen[k]]] = 1;
            }
        }
        if (!t->reads && found != (t->outcome == DONE ? t->n : t->outcome == UNDONE ? 0 : found ? t->n : 0)) {
            fprintf(stderr, "transaction %u of %u lists is in %u, outcome %d\n", i, t->n, found, t->outcome);
            ND_ASSERT(!"it is whole");
        }
        for (uint32_t k = 0; k < w->txns_n; k++)
            if (t->ended < w->txns[k].begun && t->outcome == DONE && w->txns[k].outcome == DONE && !t->stale_us &&
                !w->txns[k].stale_us)
                before[i][k] = 1;
    }
    find_cycle(w, before);
    judge_stale(w, lists, n);
    for (uint32_t v = 0; v < ND_VSHARDS / WORKERS; v++)
        for (uint32_t i = 1; i < NODES; i++)
            ND_ASSERT(nd_store_hash(w->nodes[i].store, v) == nd_store_hash(w->nodes[0].store, v));
}

static uint32_t run_world(uint64_t seed, uint32_t txns, uint64_t *stale_reads)
{
    static world w;
    static nd_route routes[ND_VSHARDS];
    w = (world){.seed = seed * 7919 + 1, .ticked_us = now_us, .forgets_conflicts = seed % 2};
    nd_clock_set(now_us);
    for (uint32_t v = 0; v < ND_VSHARDS; v++)
        routes[v] =
            (nd_route){.epoch = 1, .group = (uint16_t)(v * GROUPS / ND_VSHARDS), .here = (uint8_t)(v / 512 + 1)};
    for (uint32_t i = 0; i < NODES; i++) {
        w.kits[i] = kit_new();
        nd_routing_table_publish(w.kits[i].shm, routes);
        start_node(&w, i);
    }
    for (uint32_t i = 0; i < NODES; i++)
        lane(&w, i, (i + 1) % NODES, true);
    for (uint32_t g = 0; g < LOGS; g++)
        elect(&w, g, g % NODES);
    for (uint32_t i = 0; i < CLIENTS; i++)
        connect_somewhere(&w, i);
    while (w.txns_n < txns)
        step(&w, txns);
    w.kind = true;
    for (uint32_t i = 0; i < NODES; i++)
        for (uint32_t k = 0; k < i; k++)
            if (w.cut[i][k])
                lane(&w, i, k, true);
    for (uint32_t i = 0; !rests(&w); i++) {
        step(&w, txns);
        if (i >= 60000)
            tell_what_waits(&w);
        ND_ASSERT(i < 60000);
    }
    judge(&w);
    uint32_t done = 0;
    for (uint32_t i = 0; i < w.txns_n; i++)
        done += w.txns[i].outcome == DONE;
    for (uint32_t i = 0; i < CLIENTS; i++)
        client_end(&w.clients[i]);
    for (uint32_t i = 0; i < NODES; i++) {
        for (uint32_t k = 0; k < NODES; k++)
            drop_letters(&w, i, k);
        end_node(&w, i);
        kit_free(&w.kits[i]);
    }
    *stale_reads += w.stale_reads;
    for (uint32_t g = 0; g < LOGS; g++) {
        for (uint32_t i = 1; i <= w.logs[g].n; i++)
            free(w.logs[g].v[i].p);
        free(w.logs[g].v);
    }
    return done;
}

/* SEED COUNT: other histories than those of every run. */
int main(int argc, char **argv)
{
    const uint64_t first = argc > 1 ? strtoull(argv[1], NULL, 10) : 1,
                   count = argc > 2 ? strtoull(argv[2], NULL, 10) : 12;
    for (uint32_t i = 0, k = 0; i < KEYS; k++) {
        nd_arg name = {(const uint8_t *)names[i], (uint32_t)sprintf(names[i], "list%u", k)};
        i += nd_vshard_of_key(&name) * GROUPS / ND_VSHARDS == i % LOGS;
    }
    uint64_t stale_reads = 0;
    for (uint64_t seed = first; seed < first + count; seed++) {
        uint32_t done = run_world(seed, 200, &stale_reads);
        if (argc > 1)
            printf("%llu: %u done, %llu stale reads so far\n", (unsigned long long)seed, done,
                   (unsigned long long)stale_reads);
        ND_ASSERT(done > 20);
    }
    ND_ASSERT(stale_reads > count);
    return 0;
}
