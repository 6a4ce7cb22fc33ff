/* worker_kit.h: what C tests of whole workers share: two of them in one process, clients on sockets, a log that commits at once.
 *
 * A worker takes a turn only when its descriptors say so or its last turn asked for another: if nobody may take one and the
 * clients still wait, a wakeup was lost and the test ends.
 */
#ifndef ND_WORKER_KIT_H
#define ND_WORKER_KIT_H
#include <arpa/inet.h>
#include <fcntl.h>
#include <sys/socket.h>

#include "groups/apply.h"
#include "groups/seal.h"
#include "turn/turn.h"
#include "base/slot.h"
#include "ring_kit.h"

#define WORKERS 2u
#define GROUPS 8u
#define OVERFLOW_BYTES 40000000u

typedef struct worker {
    uint32_t number;
    nd_shm *shm;
    nd_ringset *rings;
    nd_routing_table *page;
    nd_store *store;
    nd_cmdtab *tab;
    nd_engine *engine;
    int port;
    bool more, stopped;
    bool has_members; /* its groups have members elsewhere, as far as the engine knows */
    uint64_t index[GROUPS];
} worker;

typedef struct client {
    int fd;
    uint8_t *out, *in;
    size_t out_len, sent, in_len, in_cap;
    bool may_be_closed, is_closed; /* by the worker */
} client;

static uint64_t now_us = 1000000;
static uint64_t output_bytes_max = 1ull << 32; /* of workers started from now on */
static bool slot_order;                        /* likewise; it lets one connection have many writes in flight */
static uint64_t clients_bytes_max;             /* 0 = no bound */
static uint32_t turn_us;                       /* 0 = no time budget */
static uint64_t gather_bytes_max = 32 << 20;
static uint64_t admit_bytes_min; /* 0 = no admission control */
static kit the_kit;
static char dirs[WORKERS][64];

/* ---- workers ---- */

static inline nd_cmdtab *new_table(void)
{
    nd_cmdtab *t = nd_cmdtab_new();
    ND_ASSERT(nd_cmdtab_add(t, "get", 1, 2, ND_CMD_READ | ND_CMD_VALUE | ND_CMD_RETURNS, 1, 1, 1, "get") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "set", 2, -3, ND_CMD_WRITE, 1, 1, 1, "set") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "mget", 3, -2, ND_CMD_READ | ND_CMD_SPLIT, 1, -1, 1, "mget") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "pttl", 4, 2, ND_CMD_READ, 1, 1, 1, "pttl") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "getdel", 7, 2, ND_CMD_WRITE | ND_CMD_VALUE | ND_CMD_RETURNS, 1, 1, 1, "getdel") == 0);
    nd_cmdtab_set_key_access(t, 1, ND_ACL_READ, ND_ACL_READ);
    nd_cmdtab_set_key_access(t, 7, ND_ACL_READ | ND_ACL_WRITE, ND_ACL_READ | ND_ACL_WRITE);
    ND_ASSERT(nd_cmdtab_add(t, "nd.expire", 48, 3, ND_CMD_WRITE | ND_CMD_INTERNAL, 1, 1, 1, "nd_expire") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "nd.evict", 683, 2, ND_CMD_WRITE | ND_CMD_INTERNAL, 1, 1, 1, "delete") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "nd.time", 590, -2, ND_CMD_WRITE | ND_CMD_INTERNAL, 0, 0, 0, "nd_time") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "nd.flush", 49, 1, ND_CMD_WRITE | ND_CMD_INTERNAL | ND_CMD_GROUP_ALL, 0, 0, 0,
                            "nd_flush") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "mset", 5, -3, ND_CMD_WRITE | ND_CMD_SPLIT, 1, -1, 2, "mset") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "del", 6, -2, ND_CMD_WRITE | ND_CMD_SPLIT, 1, -1, 1, "delete") == 0);
    nd_cmdtab_set_traits(t, 6, ND_TRAIT_DELETES);
    ND_ASSERT(nd_cmdtab_add(t, "incr", 17, 2, ND_CMD_WRITE, 1, 1, 1, "incr") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "append", 18, 3, ND_CMD_WRITE, 1, 1, 1, "append") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "setrange", 16, 4, ND_CMD_WRITE | ND_CMD_GROWS, 1, 1, 1, "setrange") == 0);
    nd_cmdtab_set_traits(t, 16, ND_TRAIT_WRITES_RANGE);
    ND_ASSERT(nd_cmdtab_add(t, "sadd", 20, -3, ND_CMD_WRITE | ND_CMD_DENYOOM, 1, 1, 1, "sadd") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "smove", 21, 4, ND_CMD_WRITE, 1, 2, 1, "smove") == 0);
    nd_cmdtab_set_traits(t, 21, ND_TRAIT_MOVES_MEMBER);
    ND_ASSERT(nd_cmdtab_add(t, "scard", 22, 2, ND_CMD_READ, 1, 1, 1, "scard") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "bitcount", 23, -2, ND_CMD_READ | ND_CMD_TIMED, 1, 1, 1, "bitcount") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "bitop", 24, -4, ND_CMD_WRITE | ND_CMD_TIMED, 2, -1, 1, "bitop") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "xread", 25, -4, ND_CMD_READ | ND_CMD_BLOCKS, 0, 0, 0, "xread") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "xclaim", 490, -6, ND_CMD_WRITE, 1, 1, 1, "xclaim") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "xreadgroup", 26, -7, ND_CMD_WRITE | ND_CMD_BLOCKS, 0, 0, 0, "xreadgroup") == 0);
    nd_cmdtab_set_keys_after_streams(t, 25);
    nd_cmdtab_set_keys_after_streams(t, 26);
    ND_ASSERT(nd_cmdtab_add(t, "xadd", 27, -5, ND_CMD_WRITE, 1, 1, 1, "xadd") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "xgroup", 28, -5, ND_CMD_WRITE, 2, 2, 1, "xgroup_create") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "multi", 8, 1, ND_CMD_SESSION, 0, 0, 0, "") == 0);
    nd_cmdtab_set_traits(t, 8, ND_TRAIT_BEGINS_MULTI);
    ND_ASSERT(nd_cmdtab_add(t, "exec", 9, 1, ND_CMD_SESSION, 0, 0, 0, "") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "discard", 10, 1, ND_CMD_SESSION, 0, 0, 0, "") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "watch", 11, -2, ND_CMD_SESSION | ND_CMD_SPLIT, 1, -1, 1, "") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "subscribe", 12, -2, ND_CMD_PUBSUB, 0, 0, 0, "") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "unsubscribe", 13, -1, ND_CMD_PUBSUB, 0, 0, 0, "") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "psubscribe", 14, -2, ND_CMD_PUBSUB, 0, 0, 0, "") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "publish", 15, 3, ND_CMD_PUBSUB | ND_CMD_CHANGES, 0, 0, 0, "") == 0);
    nd_cmdtab_set_traits(t, 15, ND_TRAIT_PUBLISHES);
    ND_ASSERT(nd_cmdtab_add(t, "nd.read", 53, 4, ND_CMD_READ | ND_CMD_INTERNAL | ND_CMD_TXN, 0, 0, 0, "") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "nd.exec", 54, 4, ND_CMD_WRITE | ND_CMD_INTERNAL | ND_CMD_TXN, 0, 0, 0, "") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "nd.watch", 55, -2, ND_CMD_READ | ND_CMD_INTERNAL | ND_CMD_TXN, 0, 0, 0, "") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "dump", 120, 2, ND_CMD_READ, 1, 1, 1, "dump") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "pexpiretime", 121, 2, ND_CMD_READ, 1, 1, 1, "pexpiretime") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "restore", 122, -4, ND_CMD_WRITE, 1, 1, 1, "restore") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "unlink", 123, -2, ND_CMD_WRITE | ND_CMD_SPLIT, 1, -1, 1, "delete") == 0);
    nd_cmdtab_set_traits(t, 123, ND_TRAIT_DELETES);
    ND_ASSERT(nd_cmdtab_add(t, "eval", 60, -3, ND_CMD_SCRIPT, 0, 0, 0, "") == 0);
    nd_cmdtab_set_numkeys_position(t, 60, 2, 1);
    ND_ASSERT(nd_cmdtab_add(t, "nd.script", 61, -4, ND_CMD_WRITE | ND_CMD_INTERNAL | ND_CMD_TXN, 0, 0, 0, "") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "nd.dbsize", 50, 1, ND_CMD_READ | ND_CMD_INTERNAL | ND_CMD_GROUP_ALL, 0, 0, 0,
                            "nd_dbsize") == 0);
    const uint32_t writes = ND_CMD_WRITE | ND_CMD_INTERNAL | ND_CMD_TXN,
                   reads = ND_CMD_READ | ND_CMD_INTERNAL | ND_CMD_TXN;
    ND_ASSERT(nd_cmdtab_add(t, "nd.claim", 570, 5, writes, 0, 0, 0, "nd_lock") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "nd.slice", 571, 3, writes, 0, 0, 0, "nd_slice") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "nd.claims", 984, 4, writes, 0, 0, 0, "nd_slice") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "nd.slices", 985, 5, writes, 0, 0, 0, "nd_slice") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "nd.order", 572, -3, writes, 0, 0, 0, "nd_commit_record") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "nd.settled", 573, -2, writes, 0, 0, 0, "nd_settled") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "nd.epoch", 574, 1, writes, 0, 0, 0, "nd_epoch") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "nd.split", 980, 2, writes, 0, 0, 0, "nd_split") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "nd.spread", 575, 4, writes, 0, 0, 0, "") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "nd.steps", 983, 2, writes, 0, 0, 0, "") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "nd.receipt", 1020, 2, reads, 0, 0, 0, "") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "nd.fate", 576, 3, reads, 0, 0, 0, "") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "nd.readkeys", 982, 3, reads, 0, 0, 0, "") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "nd.glance", 577, 3, reads, 0, 0, 0, "") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "nd.copy", 578, -3, ND_CMD_READ | ND_CMD_INTERNAL, 0, 0, 0, "nd_copy") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "nd.borrow", 930, -3, ND_CMD_READ | ND_CMD_INTERNAL, 0, 0, 0, "nd_borrow") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "nd.pages", 1000, 5, reads, 0, 0, 0, "") == 0);
    ND_ASSERT(nd_cmdtab_add(t, "nd.closed", 770, 1, reads, 0, 0, 0, "") == 0);
    return t;
}

static inline int listen_on(int *port)
{
    struct sockaddr_in sa = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t len = sizeof sa;
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    ND_ASSERT(fd >= 0 && bind(fd, (struct sockaddr *)&sa, sizeof sa) == 0 && listen(fd, 16) == 0);
    ND_ASSERT(getsockname(fd, (struct sockaddr *)&sa, &len) == 0);
    *port = ntohs(sa.sin_port);
    return fd;
}

static inline void worker_start(worker *w, uint32_t number, uint64_t generation)
{
    static const char *const texts[ND_TEXTS] = {"OVERLOAD",    "NOSPACE",   "UNKNOWN",    "DEADLINE",
                                                "TRYAGAIN",    "CROSSSLOT", "MAXCLIENTS", "LONG",
                                                "CLUSTERDOWN", "HALTED",    "DEPOSED",    "GROUPS"};
    *w = (worker){.number = number, .shm = the_kit.shm, .tab = new_table()};
    nd_store_cfg store = {.path = dirs[number],
                          .map_bytes = 64 << 20,
                          .dirty_bytes_max = 1ull << 30,
                          .memory_bytes_max = 1ull << 32,
                          .txn_rows_max = 1000,
                          .txn_bytes_max = 1 << 23};
    nd_engine_cfg cfg = {.self = number,
                         .workers = WORKERS,
                         .groups = GROUPS,
                         .generation = generation,
                         .connections_max = 16,
                         .deadline_ms = 4000,
                         .output_bytes_max = output_bytes_max,
                         .query_bytes_max = 64 << 20,
                         .gather_bytes_max = gather_bytes_max,
                         .admit_bytes_min = admit_bytes_min,
                         .clients_bytes_max = clients_bytes_max,
                         .turn_us = turn_us,
                         .slot_order = slot_order,
                         .forward_bytes_max = OVERFLOW_BYTES / 2};
    ND_ASSERT(nd_store_open(&store, &w->store) == 0);
    for (uint32_t v = number * 512; v < (number + 1) * 512; v++)
        ND_ASSERT(nd_store_acquire_vshard(w->store, v, v * GROUPS / ND_VSHARDS) == 0);
    ND_ASSERT(nd_engine_new(&cfg, w->store, w->tab, nd_shm_metrics(w->shm, number + 1), &w->engine) == 0);
    for (uint32_t i = 0; i < ND_TEXTS; i++)
        nd_engine_set_error_text(w->engine, i, texts[i]);
    ND_ASSERT(nd_ringset_open(w->shm, number + 1, the_kit.bells, OVERFLOW_BYTES, &w->rings) == 0);
    ND_ASSERT(nd_routing_table_open(w->shm, &w->page) == 0);
    nd_engine_attach_rings(w->engine, w->rings, w->page);
    ND_ASSERT(nd_engine_listen(w->engine, listen_on(&w->port), ND_PORT_SHARED) == 0);
    w->more = true;
}

static inline void worker_end(worker *w)
{
    nd_engine_free(w->engine);
    nd_ringset_close(w->rings);
    nd_routing_table_close(w->page);
    nd_store_close(w->store);
    nd_cmdtab_free(w->tab);
}

/* One append of what has gathered, committed at once, as by a log of one voter on a perfect disk; 0 = nothing has. */
static inline int commit_some(worker *w)
{
    uint32_t alone = !w->has_members;
    nd_commit commits[ND_GROUPS_MAX];
    nd_wal_rec *recs = nd_engine_sealed_records(w->engine);
    int n = nd_engine_seal_batches(w->engine, now_us / 1000 << 16, now_us, now_us, alone);
    for (int i = 0; i < n; i++) {
        recs[i].term = 1;
        recs[i].index = ++w->index[recs[i].group];
        commits[i] = (nd_commit){recs[i].group, recs[i].index, recs[i].index};
    }
    nd_engine_on_batches_proposed(w->engine, (uint32_t)n);
    ND_ASSERT(nd_engine_commit(w->engine, commits, (uint32_t)n, now_us) >= 0);
    return n;
}

static inline void commit(worker *w)
{
    while (commit_some(w) > 0) {
    }
}

static inline void flush(worker *w) { w->more = (nd_engine_flush(w->engine, now_us) & ND_TURN_MORE) != 0; }

static inline void turn(worker *w, int rung)
{
    ND_ASSERT(nd_engine_poll(w->engine, now_us, now_us / 1000 << 16, (uint32_t)rung) >= 0);
    if (!w->stopped)
        commit(w);
    flush(w);
}

/* 1 = it took a turn. */
static inline int turn_if_called(worker *w, int timeout_ms)
{
    struct pollfd p[2] = {{.fd = nd_engine_epoll_fd(w->engine), .events = POLLIN},
                          {.fd = nd_ringset_wakeup_fd(w->rings), .events = POLLIN}};
    int ready = poll(p, 2, w->more ? 0 : timeout_ms);
    if (!w->more && ready == 0)
        return 0;
    turn(w, p[1].revents != 0);
    return 1;
}

/* ---- clients ---- */

static inline client connect_to(const worker *w)
{
    struct sockaddr_in sa = {
        .sin_family = AF_INET, .sin_port = htons((uint16_t)w->port), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    client c = {.fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0), .out = malloc(1 << 26)};
    ND_ASSERT(c.fd >= 0 && c.out && connect(c.fd, (struct sockaddr *)&sa, sizeof sa) == 0);
    ND_ASSERT(fcntl(c.fd, F_SETFL, O_NONBLOCK) == 0);
    return c;
}

static inline void client_end(client *c)
{
    close(c->fd);
    free(c->out);
    free(c->in);
}

static inline void say(client *c, const char *name, const char *key, const void *value, size_t len)
{
    char *p = (char *)c->out + c->out_len;
    p += sprintf(p, "*%d\r\n$%zu\r\n%s\r\n$%zu\r\n%s\r\n", value ? 3 : 2, strlen(name), name, strlen(key), key);
    if (value) {
        p += sprintf(p, "$%zu\r\n", len);
        memcpy(p, value, len);
        p += len;
        p += sprintf(p, "\r\n");
    }
    c->out_len = (size_t)(p - (char *)c->out);
}

/* As it stands: inline commands, pieces, noise. */
static inline void say_raw(client *c, const char *text)
{
    memcpy(c->out + c->out_len, text, strlen(text));
    c->out_len += strlen(text);
}

static inline int client_io(client *c)
{
    int moved = 0;
    ssize_t n;
    if (c->sent < c->out_len && (n = send(c->fd, c->out + c->sent, c->out_len - c->sent, MSG_NOSIGNAL)) > 0) {
        c->sent += (size_t)n;
        moved = 1;
    }
    if (c->in_cap - c->in_len < 1 << 20)
        ND_ASSERT((c->in = realloc(c->in, c->in_cap = c->in_cap * 2 + (1 << 21))) != NULL);
    if ((n = recv(c->fd, c->in + c->in_len, c->in_cap - c->in_len, 0)) > 0) {
        c->in_len += (size_t)n;
        moved = 1;
    }
    c->is_closed |= n == 0;
    ND_ASSERT(!c->is_closed || c->may_be_closed);
    return moved;
}

/* Whole replies at the beginning of what came: bulk strings, lines. */
static inline uint32_t replies(const client *c)
{
    uint32_t count = 0;
    for (size_t at = 0; at < c->in_len; count++) {
        const uint8_t *end = memchr(c->in + at, '\n', c->in_len - at);
        if (!end)
            break;
        size_t next = (size_t)(end - c->in) + 1;
        if (c->in[at] == '$' && c->in[at + 1] != '-')
            next += strtoull((const char *)c->in + at + 1, NULL, 10) + 2;
        if (next > c->in_len)
            break;
        at = next;
    }
    return count;
}

/* Soon; a client may be: what a worker wrote takes its time through the loopback of a loaded machine. */
static inline bool somebody_is_called(worker *ws, client *cs, uint32_t n_clients)
{
    struct pollfd p[2 * WORKERS + 16];
    uint32_t n = 0;
    for (uint32_t i = 0; i < WORKERS; i++) {
        p[n++] = (struct pollfd){.fd = nd_engine_epoll_fd(ws[i].engine), .events = POLLIN};
        p[n++] = (struct pollfd){.fd = nd_ringset_wakeup_fd(ws[i].rings), .events = POLLIN};
    }
    ND_ASSERT(n_clients <= 16);
    for (uint32_t i = 0; i < n_clients; i++)
        p[n++] =
            (struct pollfd){.fd = cs[i].fd, .events = (short)(POLLIN | (cs[i].sent < cs[i].out_len ? POLLOUT : 0))};
    return poll(p, n, 2000) > 0;
}

static inline void serve(worker *ws, client *cs, uint32_t n_clients, uint32_t wanted)
{
    for (;;) {
        int moved = 0;
        uint32_t done = 0;
        for (uint32_t i = 0; i < WORKERS; i++)
            moved += turn_if_called(&ws[i], 0);
        for (uint32_t i = 0; i < n_clients; i++) {
            int io = client_io(&cs[i]);
            moved += io;
            done += !io && replies(&cs[i]) == wanted;
        }
        if (done == n_clients)
            return;
        if (!moved)
            ND_ASSERT(somebody_is_called(ws, cs, n_clients));
    }
}

/* Until the client has so many replies, with only this worker alive. */
static inline void serve_one(worker *w, client *c, uint32_t wanted)
{
    while (replies(c) < wanted) {
        int moved = client_io(c);
        moved += turn_if_called(w, moved ? 0 : 2000);
        ND_ASSERT(moved || client_io(c)); /* a reply may have been under way when the wait began */
    }
}

/* Until everything the client said has been read and the worker rests. */
static inline void listen_only(worker *w, client *c)
{
    while (client_io(c) + turn_if_called(w, c->sent < c->out_len ? 0 : 50) > 0) {
    }
}

/* A key of the worker. */
static inline const char *key_of(uint32_t number, uint32_t n)
{
    static char key[32];
    for (uint32_t i = n * 64;; i++) {
        nd_arg arg = {(uint8_t *)key, (uint32_t)sprintf(key, "k%u", i)};
        if (nd_vshard_of_key(&arg) / 512 == number)
            return key;
    }
}

static inline void start_both(worker *ws)
{
    static nd_route routes[ND_VSHARDS];
    the_kit = kit_new();
    for (uint32_t v = 0; v < ND_VSHARDS; v++)
        routes[v] = (nd_route){.epoch = 1,
                               .group = (uint16_t)(v * GROUPS / ND_VSHARDS),
                               .worker = (uint16_t)(v / 512),
                               .state = ND_ROUTE_SERVING,
                               .here = (uint8_t)(v / 512 + 1)};
    nd_routing_table_publish(the_kit.shm, routes);
    for (uint32_t i = 0; i < WORKERS; i++) {
        strcpy(dirs[i], "/tmp/nd_worker_XXXXXX");
        ND_ASSERT(mkdtemp(dirs[i]) != NULL);
        worker_start(&ws[i], i, 1);
    }
}

static inline void end_both(worker *ws)
{
    char path[160];
    for (uint32_t i = 0; i < WORKERS; i++) {
        worker_end(&ws[i]);
        snprintf(path, sizeof path, "%s/data.mdb", dirs[i]);
        unlink(path);
        snprintf(path, sizeof path, "%s/lock.mdb", dirs[i]);
        unlink(path);
        rmdir(dirs[i]);
    }
    kit_free(&the_kit);
}
#endif
