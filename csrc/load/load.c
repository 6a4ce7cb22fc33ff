/* Creates, configures, connects and frees a load generator. */
#include "load/load.h"

#include <arpa/inet.h>
#include <errno.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <unistd.h>

#include "load/load_impl.h"

#define TARGETS_SPARE 16 /* nodes that join while the test runs */

nd_load *nd_load_new(uint32_t clients, uint32_t pipeline, uint64_t seed, const uint8_t *preamble, uint32_t preamble_len,
                     uint32_t preamble_replies, nd_load_common *common, nd_load_watch *watch)
{
    nd_load *l = calloc(1, sizeof(*l));
    ND_ASSERT(l);
    l->client_count = clients;
    l->pipeline = pipeline;
    l->ring_mask = pipeline > 1 ? (2u << (31 - __builtin_clz(pipeline - 1))) - 1 : 0;
    l->random = seed;
    l->common = common;
    l->watch = watch;
    l->clients = calloc(clients, sizeof(*l->clients));
    l->queue = calloc(clients, sizeof(*l->queue));
    l->preamble = malloc(preamble_len + 1);
    l->in = malloc(IN_BYTES);
    l->noise = malloc(NOISE_BYTES);
    ND_ASSERT(l->clients && l->queue && l->preamble && l->in && l->noise);
    memcpy(l->preamble, preamble, preamble_len);
    l->preamble_len = preamble_len;
    l->preamble_replies = preamble_replies;
    for (uint32_t i = 0; i < NOISE_BYTES; i++)
        l->noise[i] = (uint8_t)('a' + load_random_below(l, 26));
    l->epoll = epoll_create1(EPOLL_CLOEXEC);
    prctl(PR_SET_TIMERSLACK, 1); /* an open loop wakes when a request is due, not 50 us later */
    return l;
}

void nd_load_free(nd_load *l)
{
    for (size_t i = 0; l->wires && i < (size_t)l->client_count * l->target_count; i++)
        load_wire_free(&l->wires[i]);
    if (l->epoll >= 0)
        close(l->epoll);
    load_tls_free(l);
    free(l->write_histories);
    free(l->wires);
    free(l->clients);
    free(l->queue);
    free(l->preamble);
    free(l->in);
    free(l->out);
    free(l->noise);
    free(l);
}

/* Whether target t has this host and port. An empty host, as in "MOVED 1 :6380", means the host of `same`, which sent
 * the reply. */
bool load_target_matches(const struct sockaddr_storage *t, const struct sockaddr_storage *same, const char *host,
                         uint16_t port)
{
    char text[INET6_ADDRSTRLEN] = "";
    const struct sockaddr_in *v4 = (const struct sockaddr_in *)t;
    const struct sockaddr_in6 *v6 = (const struct sockaddr_in6 *)t;
    bool is_v4 = t->ss_family == AF_INET;
    const struct sockaddr_storage *named = *host ? t : same;
    if (ntohs(is_v4 ? v4->sin_port : v6->sin6_port) != port)
        return false;
    if (named != t)
        return named->ss_family == t->ss_family &&
               (is_v4 ? memcmp(&v4->sin_addr, &((const struct sockaddr_in *)named)->sin_addr, 4)
                      : memcmp(&v6->sin6_addr, &((const struct sockaddr_in6 *)named)->sin6_addr, 16)) == 0;
    inet_ntop(t->ss_family, is_v4 ? (const void *)&v4->sin_addr : (const void *)&v6->sin6_addr, text, sizeof(text));
    return strcmp(text, host) == 0;
}

/* Parses a numeric address. Returns false if it is invalid. */
static bool parse_target_address(struct sockaddr_storage *to, const char *address, uint16_t port)
{
    struct sockaddr_in *v4 = (struct sockaddr_in *)to;
    struct sockaddr_in6 *v6 = (struct sockaddr_in6 *)to;
    if (inet_pton(AF_INET, address, &v4->sin_addr) == 1) {
        v4->sin_family = AF_INET;
        v4->sin_port = htons(port);
    } else if (inet_pton(AF_INET6, address, &v6->sin6_addr) == 1) {
        v6->sin6_family = AF_INET6;
        v6->sin6_port = htons(port);
    } else {
        return false;
    }
    return true;
}

int nd_load_add_target(nd_load *l, const char *address, uint16_t port)
{
    if (l->wires || l->target_count == ND_LOAD_TARGETS_MAX)
        return -ENOSPC;
    return parse_target_address(&l->targets[l->target_count], address, port) ? (int)l->target_count++ : -EINVAL;
}

void nd_load_assign_slots(nd_load *l, uint32_t first, uint32_t last, uint32_t target)
{
    ND_ASSERT(last < ND_SLOTS && target < l->target_count);
    for (uint32_t slot = first; slot <= last; slot++)
        l->owner[slot] = (uint8_t)target;
}

/* Initializes each client's connection to the target, without opening it. */
static void init_connections(nd_load *l, uint32_t target)
{
    for (uint32_t i = 0; i < l->client_count; i++) {
        wire *w = load_connection_of(l, i, target);
        *w = (wire){.fd = -1, .client = i, .target = target, .ring = calloc(l->ring_mask + 1, sizeof(*w->ring))};
        ND_ASSERT(w->ring);
    }
    l->closed += l->client_count;
}

static int init_all_connections(nd_load *l)
{
    uint32_t spare = l->target_count > 1 ? ND_LOAD_TARGETS_MAX - l->target_count : 0;
    l->target_cap = l->target_count + (spare < TARGETS_SPARE ? spare : TARGETS_SPARE);
    /* The connections are allocated once, so that pointers to them stay valid. */
    l->wires = calloc((size_t)l->client_count * l->target_cap, sizeof(*l->wires));
    ND_ASSERT(l->wires);
    for (uint32_t t = 0; t < l->target_count; t++)
        init_connections(l, t);
    return l->epoll < 0 ? -EMFILE : 0;
}

bool load_add_discovered_target(nd_load *l, const struct sockaddr_storage *same, const char *host, uint16_t port)
{
    char text[INET6_ADDRSTRLEN];
    if (l->target_count == l->target_cap)
        return false;
    if (!*host)
        host = inet_ntop(same->ss_family,
                         same->ss_family == AF_INET ? (const void *)&((const struct sockaddr_in *)same)->sin_addr
                                                    : (const void *)&((const struct sockaddr_in6 *)same)->sin6_addr,
                         text, sizeof(text));
    if (!parse_target_address(&l->targets[l->target_count], host, port))
        return false;
    init_connections(l, l->target_count++);
    return true;
}

int nd_load_connect(nd_load *l, uint64_t time_ns)
{
    int code = l->wires ? 0 : init_all_connections(l);
    uint64_t now = load_monotonic_time(), end = now + time_ns;
    size_t count = (size_t)l->client_count * l->target_count;
    for (size_t i = 0; code == 0 && i < count; i++) {
        wire *w = &l->wires[i];
        if (w->state == WIRE_CLOSED && !load_wire_open(l, w, now)) {
            snprintf(l->why, sizeof(l->why), "%s", strerror(errno));
            return -errno;
        }
        while (code == 0 && w->state != WIRE_OPEN) { /* one at a time: no listener's queue overflows */
            code = load_poll_once(l, now, end);
            now = load_monotonic_time();
            if (w->state == WIRE_CLOSED)
                return -ECONNREFUSED;
            if (now >= end) {
                snprintf(l->why, sizeof(l->why), "no answer within %.1f s", (double)time_ns / NS_PER_S);
                return -ETIMEDOUT;
            }
        }
    }
    return code;
}

const char *nd_load_last_error(const nd_load *l) { return l->why; }
