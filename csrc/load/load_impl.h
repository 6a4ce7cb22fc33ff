/* load_impl.h: what the files of the load generator share: clients, their connections, and the requests on them. */
#ifndef ND_LOAD_IMPL_H
#define ND_LOAD_IMPL_H
#include <netinet/in.h>
#include <string.h>

#include "load/load.h"

#define NS_PER_MS 1000000ull
#define NS_PER_S 1000000000ull
#define DIGITS 12
#define RETRY_NS (10 * NS_PER_MS) /* delay between attempts to reconnect */
#define IN_BYTES (256u << 10)     /* size of one socket read */
#define NOISE_BYTES (256u << 10)  /* random letters that data is cut from */

typedef struct request {
    uint64_t due; /* scheduled send time, from which the latency is measured */
    uint64_t key;
    uint32_t op;
    uint32_t version; /* the version written to a verified key */
} request;

/* Where in a reply the scanner is. */
typedef struct reply {
    uint64_t open; /* elements still to come */
    uint64_t skip; /* bytes of a bulk string still to come */
    uint8_t type;  /* RESP type of the whole reply */
    bool begun, nil;
    bool keeps; /* records a bulk string's length, beginning and checksum */
    uint32_t length, crc;
    uint8_t head[ND_LOAD_CHECKED_BYTES_MIN + 1];
    const uint8_t *text; /* an error's text without the "-", valid while the input is */
    uint32_t text_len;
} reply;

typedef struct memory { /* the write history of a verified key, which has at most one write in flight */
    uint32_t issued, acknowledged, unknown;
    bool busy;
} memory;

typedef enum wire_state { WIRE_CLOSED, WIRE_CONNECTING, WIRE_SHAKING, WIRE_GREETING, WIRE_OPEN } wire_state;

typedef struct wire { /* a client's connection to one target */
    int fd;
    struct ssl_st *ssl;
    wire_state state;
    uint32_t client, target, greetings; /* greetings: replies to the preamble still to come */
    uint32_t head, sent, tail;          /* ring positions: oldest unanswered, first unsent, next free */
    request *ring;
    reply reply;
    uint8_t *rest; /* an incomplete line from the last read */
    uint32_t rest_len;
    uint8_t *late; /* bytes that the socket did not take yet */
    uint32_t late_len, late_at;
} wire;

typedef struct client {
    uint32_t outstanding; /* requests without reply, sent or not */
    bool queued;          /* in the queue of clients that can take more requests */
} client;

typedef struct picker { /* chooses keys */
    uint64_t first, stride, keys, next;
    uint32_t order;
    double theta, alpha, zeta, eta, second;
} picker;

struct nd_load {
    const nd_load_phase *phase;
    nd_load_result *result;
    nd_load_common *common;
    nd_load_watch *watch;
    nd_load_slice *slice;
    uint64_t random, begin, end, last, slice_end, next_slice, retry_at;
    uint64_t left; /* requests that may still be begun */
    double due;    /* time of the next open-loop request, in ns since `begin` */
    uint32_t total_weight;
    picker picker;
    memory *write_histories; /* write histories, by key / stride */
    client *clients;
    wire *wires; /* targets x clients */
    uint32_t client_count, target_count, target_cap, pipeline, ring_mask, closed;
    uint64_t outstanding; /* unanswered requests of all clients */
    uint32_t *queue, queue_head, queue_len;
    uint64_t free_since; /* when the queue stopped being empty */
    struct sockaddr_storage targets[ND_LOAD_TARGETS_MAX];
    uint8_t owner[ND_SLOTS];
    uint8_t *preamble;
    uint32_t preamble_len, preamble_replies;
    uint8_t *in, *out, *noise;
    size_t out_len, out_cap;
    struct ssl_ctx_st *tls;
    char name[256]; /* the name that the server's certificate must have */
    int epoll;
    bool ending, checking;
    char why[ND_LOAD_TEXT_BYTES];
};

static inline wire *load_connection_of(nd_load *l, uint32_t client, uint32_t target)
{
    return &l->wires[(size_t)target * l->client_count + client];
}

static inline uint64_t load_random(nd_load *l) /* splitmix64 */
{
    uint64_t z = l->random += 0x9e3779b97f4a7c15;
    z = (z ^ (z >> 30)) * 0xbf58476d1ce4e5b9;
    z = (z ^ (z >> 27)) * 0x94d049bb133111eb;
    return z ^ (z >> 31);
}

static inline uint64_t load_random_below(nd_load *l, uint64_t bound)
{
    return (uint64_t)(((unsigned __int128)load_random(l) * bound) >> 64);
}

static inline double load_random_fraction(nd_load *l) { return (double)(load_random(l) >> 11) * 0x1p-53; }

/* load_keys.c */
void load_init_key_picker(picker *p, const nd_load_phase *phase);
uint64_t load_pick_key(nd_load *l, uint32_t flags);

/* load_request.c: appends the request's bytes to l->out. */
void load_format_request(nd_load *l, const request *r);
uint32_t load_hash_slot_of_request(nd_load *l, const request *r);

/* load_verify.c: these choose an idle key for a write, record the write's outcome, and verify a value that was read. */
void load_write_begins(nd_load *l, request *r);
void load_write_ends(nd_load *l, const request *r, bool acknowledged);
void load_format_verifiable_value(uint8_t *p, uint32_t n, const uint8_t *noise, const request *r);
void load_verify_value(nd_load *l, const request *r, const reply *reply);

/* load_tls.c: reads and writes behave as recv and send do, and set EAGAIN when TLS must wait. */
bool load_tls_begin(nd_load *l, wire *w);
int load_tls_handshake(nd_load *l, wire *w); /* 1 = done, 0 = in progress, -1 = failed (see nd_load_last_error) */
int64_t load_tls_recv(wire *w, uint8_t *p, size_t n);
bool load_tls_pending(const wire *w); /* whether TLS has buffered input that epoll will not report */
int64_t load_tls_send(wire *w, const uint8_t *p, size_t n);
void load_tls_end(wire *w);
void load_tls_free(nd_load *l);

/* load_reply.c: scans reply bytes. Returns the number consumed, or -1 for invalid RESP. Sets *whole if the reply is
 * complete. */
int64_t load_scan_reply(reply *r, const uint8_t *p, size_t n, bool *whole);

/* load_wire.c */
uint64_t load_monotonic_time(void);
void load_wire_free(wire *w);
bool load_wire_open(nd_load *l, wire *w, uint64_t now);
void load_wire_disconnect(nd_load *l, wire *w, uint64_t now, const char *why);
void load_wire_flush(nd_load *l, wire *w, uint64_t now);
void load_handle_socket_event(nd_load *l, wire *w, uint32_t events);

/* load_loop.c: waits for events or the next due request, and handles them. Returns 0 or -errno. */
int load_poll_once(nd_load *l, uint64_t now, uint64_t until);
/* These record a reply, or the loss of a connection's requests. */
void load_on_reply(nd_load *l, wire *w, uint64_t now);
void load_count_lost_requests(nd_load *l, wire *w, uint64_t now);
/* Requests that wait on a broken connection go to another server of the cluster, which knows who has the slot now. */
void load_reroute_waiting_requests(nd_load *l, wire *w, uint64_t now);
/* Adds a newly discovered server, which the server `same` has named. Returns false if its address is not numeric, or
 * there are too many. */
bool load_add_discovered_target(nd_load *l, const struct sockaddr_storage *same, const char *host, uint16_t port);
bool load_target_matches(const struct sockaddr_storage *t, const struct sockaddr_storage *same, const char *host,
                         uint16_t port);
#endif
