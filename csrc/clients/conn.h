/* conn.h: one client connection, with its unparsed input, its reply slots in the order of its commands, and its
 * unsent output.
 *
 * Closing a connection frees all of it at once. Other code refers to it by index and generation, and so notices when
 * it is gone.
 */
#ifndef ND_CONN_H
#define ND_CONN_H
#include "clients/acl.h"
#include "clients/input_batching.h"
#include "clients/resp.h"
#include "engine/dest.h"
#include "engine/engine.h"

/* cffi:begin */
typedef struct nd_conn_info {
    uint32_t port_kind, resp;
    int fd;
    uint32_t readonly;
    uint64_t opened_us, last_us;
    uint32_t db;
    uint32_t of_graphs;
} nd_conn_info;

/* Returns 0 if the connection is closed. */
int nd_engine_conn_info(nd_engine *e, uint32_t conn, uint32_t gen, nd_conn_info *out);
int nd_engine_conn_set_modes(nd_engine *e, uint32_t conn, uint32_t gen, uint32_t resp, uint32_t readonly);
/* Chooses slot order or strict order (turn/pipeline.h) for an idle connection. */
int nd_engine_conn_set_slot_order(nd_engine *e, uint32_t conn, uint32_t gen, uint32_t slot_order);
/* cffi:end */

#define SLOTS_MAX 8192      /* commands of one connection in flight; above it the connection is not read */
#define REPLY_ROOM 16842752 /* a largest value with its framing; a connection with less room is not served */

typedef struct slot {
    uint8_t state; /* SLOT_* */
    bool write : 1;
    bool merged : 1;   /* the reply is that of several operations (conn_hooks.merged) */
    bool is_alone : 1; /* the command is small, and no other was in flight when it was admitted */
    bool is_late : 1;  /* later commands were sent before it (window.c) */
    uint8_t room : 2;  /* enum reply_room */
    uint16_t peer;     /* forwarded to worker peer - 1; 0 = here */
    uint32_t start_ms;
    union {
        uint32_t cost; /* until the reply has come (admission.h) */
        uint32_t len;  /* of the reply, in SLOT_READY */
    };
    uint32_t forwarded; /* bytes of the command at its peer, counted in backpressure.outstanding while it is pending */
    union {
        uint8_t small[20];
        uint8_t *big;
        struct {                      /* until the reply has come */
            struct slot_queue *queue; /* of its key slot (turn/pipeline.h), or NULL */
            uint32_t withheld_bytes;  /* with ROOM_WANTED */
            uint16_t key_slot;
        } request;
    } u;
} slot;
/* In the last two states, the operation has no deadline yet. It is in the connection's ordered queue, or waits only for its key
 * slot or its run (turn/pipeline.h). */
enum { SLOT_PENDING = 1, SLOT_READY = 2, SLOT_QUEUED = 3, SLOT_WAITING = 4 };

typedef struct conn_timing { /* latency.h; the times are those of nd_clock_us, and 0 means none */
    uint64_t ready_us;       /* since when input is known to be in the socket */
    uint64_t arrived_us;     /* when the input that was read last had arrived */
    uint64_t counted;        /* conn.commands, as far as they are in the histogram */
    struct {                 /* an earlier read whose commands are unanswered */
        uint64_t arrived_us, commands;
        uint32_t tail;
    } earlier;
    uint64_t since_us;      /* from when the present wait has yet to be added to `unreported_us` */
    uint64_t unreported_us; /* waiting time that has no reason yet (turn/wait_report.h) */
    uint64_t total_us;      /* all other waiting time */
    uint8_t known_reason;   /* ND_WAIT_* + 1 if its latest commands are known to wait for that, or 0 */
    uint8_t reason;         /* ND_WAIT_* at the last report */
    uint8_t peer;           /* the worker + 1 that its last answered command went to, or 0 */
    bool has_written;       /* a write was answered since the last report */
    bool is_voluntary;      /* the client has caused the present wait, by a blocking command or by not reading */
} conn_timing;

struct conn {
    int fd;
    uint32_t idx;
    origin origin;
    uint8_t port_kind, resp;
    bool readonly, dirty, closing, watch_out, muted, resuming;
    bool lingers; /* when closing, wait for the client to close too, so that it gets the last reply */
    bool ended;   /* the input has ended; close when all commands are answered */
    bool gone;    /* the client has left: the commands that have arrived still run, and their replies are dropped */
    bool authenticated, unrestricted; /* unrestricted: commands need no ACL check */
    bool in_handshake, more, broken;  /* TLS: in the handshake; input is buffered; a clean shutdown is impossible */
    uint32_t stale_ms;                /* how stale its reads may be; 0 = they go to the leader */
    uint32_t writing;                 /* number of unanswered writes */
    uint64_t planned_ns;              /* estimated time of the commands that it waits for (turn_time.h) */
    uint64_t wrote_us;                /* when its last write was answered */
    bool writes; /* the client's last keyed command was a write, so prefetching rows would be too early */
    conn_waits wait;
    conn_timing timing;
    uint64_t commands, bytes_in, bytes_out; /* its totals */
    size_t uncharged;                       /* the cost of the command or transaction that has no slot yet */
    uint32_t reply_bytes;                   /* the expected size of the reply to a read that is not answered at once */
    size_t published;                       /* bytes since the last check (channels/publishers.h) */
    bool full;                              /* the output is at its limit, so commands wait until the client reads */
    uint64_t starved_us;                    /* when the connection began to wait for memory, or 0 */
    size_t weight, wants;    /* bytes charged to the clients' memory budget, and bytes requested from it */
    size_t reserved;         /* bytes of that budget for its next reply (large_replies.h) */
    bool cut;                /* above its output limit: gets nothing more, closed at the next flush */
    uint8_t python;          /* PY_*: a command for Python stops the scan until it is answered */
    bool queued;             /* in the queue for Python */
    bool queueing;           /* between MULTI and EXEC */
    uint32_t exec_acks;      /* size of the OK and QUEUED replies that may wait to be sent with that of EXEC, or 0 */
    bool in_family;          /* the current command or transaction names a key of a family (moved.h) */
    uint8_t solo;            /* SOLO_*: a command that needs an idle connection waits or runs, and stops the input */
    struct waiting *waiting; /* the state of its blocking command, which is in py_argv */
    struct multi *multi;     /* the MULTI queue and the watched keys, or NULL */
    struct undivided_request *undivided; /* of the transaction whose shares are under way (turn/divided.h), or NULL */
    bytes monitor_lines;                 /* MONITOR lines of its transaction, which are sent at EXEC */
    bool watch_gone;                     /* epoll reports a hang-up even while the input is not read */
    bool listens;                        /* the client has subscriptions */
    bool reply_is_partial;               /* Python has sent only a part of the current reply */
    struct subscriptions *subscriptions; /* NULL if it has never subscribed */
    struct tracker *tracker;             /* state for tracking.c; NULL = it does not track keys */
    bytes late;                          /* pushed messages that arrived in the middle of a reply */
    bytes lists;                         /* key lists for the current script (scripts/keyspace.h) */
    bool lists_final;                    /* the script will not be restarted to fetch another key list */
    nd_resp scan;
    bytes in; /* bytes not yet scanned into commands */
    nd_reply out;
    size_t sent;              /* bytes of `out` that were sent */
    size_t ready;             /* bytes of replies that wait in slots for one before them */
    uint64_t took_us;         /* when the client last read output, or had none to read */
    int in_socket;            /* bytes in the socket's send queue at the last check */
    slot *slots;              /* ring of reply slots, indexed by seq % slots_cap */
    uint64_t *unacknowledged; /* by worker: reply bytes not yet acknowledged to it (window.c); may be NULL */
    bool acknowledges;        /* some worker's count is large enough to acknowledge */
    uint32_t slots_cap, head, tail;
    uint32_t written_slot;     /* the key slot of all plain writes since `writing` was last 0, or ND_SLOTS */
    struct pipeline *pipeline; /* the operations that wait for earlier ones (turn/pipeline.h), or NULL */
    size_t pipeline_bytes;     /* of those operations */
    input_batching batching;
    uint32_t merge_allowance; /* see turn/pipeline_merge.c; 0 before the first merge */
    bool expects_merge; /* its last pipeline had a write that waited, so the next one queues its first write too */
    bool slot_order;    /* its plain writes wait only for their own key slot, and go on after a failure */
    bool has_pipelined; /* it has sent a write before an earlier one was answered */
    bool lost_write;    /* under strict order, a write has failed, so no later command may start */
    bool interrupted;   /* a command has failed for lack of a worker or leader since `pipeline_bytes` was 0 */
    nd_arg *py_argv;
    uint8_t *py_bytes;
    uint32_t py_argc;
    char py_name[32];
    const nd_cmdrow *last; /* the client's most recent command */
    uint8_t db;            /* the database of its commands */
    bool asked;            /* Python has already fetched what it could for the current command */
    bool piped;            /* more input follows the current command */
    bool is_scanned;       /* its input is being dispatched, so `in` may still hold the current command */
    bool named;            /* the keys of the current or kept command have their database prefix already */
    bool sidecar;          /* the client is a sidecar process */
    bool of_graphs;        /* the client is the graph process, which may name the keys of the hidden database */
    bool of_tables;        /* the client is an SQL process, which may write the keys of owned tables */
    uint8_t quiet;         /* ND_QUIET_* or QUIET_THIS: only the first `unsuppressed` bytes of out are sent */
    size_t unsuppressed;
    nd_acl_user *user;  /* NULL = nothing is checked */
    uint32_t reviews;   /* how often its user may have lost rights (conn_hooks.review) */
    struct ssl_st *ssl; /* NULL without TLS */
    uint64_t opened_us, last_us;
    uint64_t left_us;            /* when the lingering close began, or 0 */
    uint64_t unauthenticated_us; /* since when it has been unauthenticated */
};
enum { QUIET_THIS = 3 }; /* the command under way gets no reply, the next one does (clients.h) */
enum { PY_NONE = 0, PY_WAITS = 1, PY_RUNS = 2 };
/* In the last three states, conn_hooks.answered gets the reply first. */
enum { SOLO_NONE = 0, SOLO_WAITS = 1, SOLO_RUNS = 2, SOLO_WATCHES = 3, SOLO_BLOCKS = 4, SOLO_UNLISTED = 5 };

/* Calls from connections to the higher layers. */
typedef struct conn_hooks {
    void (*ended)(nd_engine *e, conn *c); /* the connection is being closed */
    /* Called when the user may have lost rights. Ends the subscriptions, tracking and blocking that are no longer
     * allowed. */
    void (*review)(nd_engine *e, conn *c);
    /* Inspects or replaces the reply to a solo command. Returns true if the client must wait for another reply
     * instead. */
    bool (*answered)(nd_engine *e, conn *c, const uint8_t **p, size_t *n);
    /* Inspects or replaces any reply while the connection has an `undivided` request. */
    void (*divided)(nd_engine *e, conn *c, uint32_t seq, const uint8_t **p, size_t *n);
    /* Receives the reply for a slot whose `merged` flag is set. */
    void (*merged)(nd_engine *e, conn *c, slot *s, const uint8_t *p, size_t n);
    void (*slot_freed)(nd_engine *e, conn *c, struct slot_queue *q); /* any other request of this queue is answered */
    void (*replied)(nd_engine *e, const dest *to, const uint8_t *p, size_t n); /* a reply for another worker */
    void (*told)(nd_engine *e, const dest *to, const uint8_t *p, size_t n);    /* a reply to an internal request */
} conn_hooks;

static inline size_t conn_unsent_bytes(const conn *c) { return c->out.len - c->sent + c->ready; }

static inline slot *conn_slot_at(const conn *c, uint32_t seq) { return &c->slots[seq & (c->slots_cap - 1)]; }

static inline conn *waiting_conn(conn_waits *who) { return (conn *)((char *)who - offsetof(conn, wait)); }

/* Whether a command that was read from the socket has no reply yet. */
static inline bool conn_has_unanswered_commands(const conn *c)
{
    return c->head != c->tail || c->python || c->solo ||
           (c->in.len && (c->wait.kinds || c->resuming || c->origin.fetch.waits));
}

/* Whether the output only acknowledges a transaction whose EXEC is under way. One system call can then send both. */
static inline bool conn_output_waits_for_exec(const conn *c)
{
    return c->exec_acks && c->exec_acks == conn_unsent_bytes(c) && c->head + 1 == c->tail && !c->closing && !c->cut;
}

/* Returns NULL if the connection has been closed. */
static inline conn *conn_find(const nd_engine *e, uint32_t idx, uint32_t gen)
{
    conn *c = idx < e->cfg.connections_max ? e->conns[idx] : NULL;
    return c && c->origin.gen == gen ? c : NULL;
}

static inline bool conn_port_allows_forwarding(const nd_engine *e, const conn *c)
{
    return c->port_kind == ND_PORT_HTTP || (c->port_kind == ND_PORT_SHARED && !e->cfg.moved);
}

/* Whether the current command is forwarded to its keys' worker. Otherwise the client gets MOVED. */
static inline bool conn_forwards_commands(const nd_engine *e, const conn *c)
{
    return conn_port_allows_forwarding(e, c) || c->in_family;
}

conn *conn_new(nd_engine *e, int fd, uint32_t port_kind, bool tls);
void conn_close(nd_engine *e, conn *c);
/* Discards all further input, and closes the connection after the replies to the commands that have begun. */
void conn_dismiss(nd_engine *e, conn *c);
bool conn_is_at_rest(const conn *c); /* whether all input that has arrived, also in the socket, is answered */
/* Whether a lingering connection can be closed without a reset that would cost the client replies. */
bool conn_has_delivered_last_reply(const nd_engine *e, const conn *c);
void conn_mark_lost(nd_engine *e, conn *c); /* its socket is broken: sets `gone` */
uint16_t conn_allowed_staleness(const nd_engine *e,
                                const conn *c);         /* returns dest.stale, so that reads see its own writes */
bool conn_slot_is_pending(const conn *c, uint32_t seq); /* whether that slot is pending */
slot *conn_reserve_reply_slot(nd_engine *e, conn *c, bool write, uint32_t peer_number);
void conn_complete_slot(nd_engine *e, conn *c, uint32_t seq, const uint8_t *p, size_t n);
bool reply_is_outage_error(const uint8_t *p, size_t n); /* whether it reports a missing worker or leader */
void conn_reply_text(nd_engine *e, conn *c, const char *error);
/* The same for a write that is refused in an outage or for overload. Under strict order, that may end the connection. */
void conn_refuse_write(nd_engine *e, conn *c, const char *error);
void conn_schedule_flush(nd_engine *e, conn *c);
/* Sends a pushed message, after the reply that is under way. */
void conn_send_push_message(nd_engine *e, conn *c, const uint8_t *p, size_t n);
void conn_send_delayed_pushes(conn *c); /* sends the pushed messages that a partial reply had delayed */
void conn_resume(nd_engine *e, conn *c);
void conn_end_wait(nd_engine *e, conn_waits *who, enum wait_for kind); /* takes it from that queue, and resumes it */
void conn_resume_queue(nd_engine *e, uint32_t queue);                  /* does so for the whole queue, in order */
void conn_update_epoll(nd_engine *e, conn *c);
bool conn_has_output_room(const nd_engine *e, const conn *c);       /* whether another reply fits the output limit */
void conn_save_command(conn *c, const nd_arg *argv, uint32_t argc); /* copies the command to py_argv */
/* Returns true if the connection is idle. Otherwise keeps the command, to be dispatched again when it is. */
bool conn_is_idle_else_defer_command(conn *c, const nd_arg *argv, uint32_t argc);
void conn_on_drained(nd_engine *e, conn *c); /* call when all its slots are answered */
void conn_log_event(nd_engine *e, const conn *c, uint32_t kind, uint64_t value,
                    const char *text);            /* logs an event about the connection */
void conn_flush(nd_engine *e, conn *c);           /* sends as much output as the socket takes */
void conn_check_deadlines(nd_engine *e, conn *c); /* checks deadlines; call about every 100 ms */
void deliver_reply(nd_engine *e, const dest *to, const uint8_t *p, size_t n);
void deliver_error(nd_engine *e, const dest *to, const char *error);
#endif
