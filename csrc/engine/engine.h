/* engine.h: the state that a worker's layers share: its configuration, its error texts and the other nodes.
 *
 * Each part belongs to one layer, whose headers define it. turn/turn.h describes how a worker uses them.
 */
#ifndef ND_ENGINE_H
#define ND_ENGINE_H
#include "store/coll.h"
#include "base/metrics.h"
#include "base/nd.h"
#include "base/page.h"
#include "base/ringset.h"
#include "base/shm.h"
#include "commands/cmd.h"
#include "engine/dest.h"
#include "engine/read_size.h"
#include "engine/renewals.h"
#include "engine/waits.h"
#include "store/store.h"
#include "wal/wal.h"

/* cffi:begin */
typedef struct nd_engine nd_engine;
#define ND_HOST_BYTES 256 /* size of an advertised host; a DNS name has up to 253 characters */

#define ND_TEXT_OVERLOAD 0
#define ND_TEXT_NOSPACE 1
#define ND_TEXT_UNKNOWN 2
#define ND_TEXT_DEADLINE 3
#define ND_TEXT_TRYAGAIN 4
#define ND_TEXT_CROSSSLOT 5
#define ND_TEXT_MAXCLIENTS 6
#define ND_TEXT_KEY_TOO_LONG 7
#define ND_TEXT_CLUSTERDOWN 8
#define ND_TEXT_HALTED 9
#define ND_TEXT_DEPOSED 10
#define ND_TEXT_GROUPS 11
#define ND_TEXT_NEWER 12
#define ND_TEXT_OOM 13
#define ND_TEXTS 14

typedef struct nd_engine_cfg {
    uint32_t self; /* this worker's number, from 0 */
    uint32_t workers;
    uint32_t groups;     /* number of groups when the data directory was created: equal vShard ranges, in key order */
    uint64_t generation; /* this process's generation (base/shm.h) */
    /* With more workers than groups: the child that begins at each worker's first vShard; 0 = a founding group does. */
    uint16_t first_groups[ND_WORKERS_MAX];
    uint32_t connections_max;
    uint32_t deadline_ms; /* the base of the timeouts (timeouts.h) */
    /* A connection's output limit, at least 17 MiB. A pipeline pauses before its output reaches this. The connection is
     * closed beyond it, or after deadline_ms without progress. */
    uint64_t output_bytes_max;
    uint64_t query_bytes_max;   /* a connection with more unscanned input is closed */
    uint64_t forward_bytes_max; /* unanswered commands for one other worker: above it clients that send more wait */
    uint64_t gather_bytes_max;  /* writes not yet applied; above it clients that write more wait */
    uint64_t admit_bytes_min;   /* the least limit on work in flight (clients/admission.h); 0 = no limit */
    uint64_t clients_bytes_max; /* commands half read and replies not sent, of all clients (budget.h); 0 = no bound */
    uint32_t turn_us;           /* time budget of a connection's turn (clients/turn_time.h); 0 = none */
    uint32_t slot_order;        /* 1: new connections keep order only within a key slot (turn/pipeline.h) */
    uint32_t moved; /* 1: the shared port answers MOVED for foreign keys, 0: it forwards; worker ports always MOVED */
} nd_engine_cfg;

/* Poll, commit and flush return a set of these bits. */
#define ND_TURN_PROPOSE 1  /* writes wait to be sealed */
#define ND_TURN_PYTHON 2   /* nd_engine_python_next has a command */
#define ND_TURN_CALLS 4    /* nd_engine_next_call_result has an answer */
#define ND_TURN_MORE 8     /* work was left for the next turn: poll again soon */
#define ND_TURN_EVENTS 16  /* nd_engine_event_next has something to log */
#define ND_TURN_REMOTE 64  /* nd_engine_next_outgoing_message has a message for another node */
#define ND_TURN_STOPPED 32 /* a group has split, or met an entry that cannot be applied: nd_engine_failed_entry_index */

#define ND_EVENT_OUTPUT_LIMIT 1
#define ND_EVENT_PROTOCOL 2
#define ND_EVENT_RING_CORRUPT 3
#define ND_EVENT_PEER_RESTARTED 4
#define ND_EVENT_QUERY_LIMIT 5
#define ND_EVENT_TLS 6
#define ND_EVENT_SCRIPT 7        /* redis.log: value is the level, 0 to 3 */
#define ND_EVENT_WRITE_REFUSED 8 /* a committed transaction's write failed: conn is the vShard, text the key */
#define ND_EVENT_KINDS 9
typedef struct nd_event {
    uint32_t kind, conn;
    uint64_t value;
    char text[64], address[48]; /* address: the client concerned, or "" */
} nd_event;

void nd_engine_set_error_text(nd_engine *e, uint32_t kind,
                              const char *text); /* error replies, from the one table in errors.py */
/* Sets the cluster's apply level. Commands of a higher level are refused. The default is the highest known level. */
void nd_engine_set_apply_level(nd_engine *e, uint32_t level);
void nd_engine_set_member_id(nd_engine *e, uint32_t member); /* sets the id by which other nodes know this worker */
void nd_engine_advertise(nd_engine *e, uint32_t worker, const char *host,
                         uint32_t port); /* for MOVED; host "" = as connected */
/* Adds or updates another node's address, for MOVED. The ports are those of its worker 0; the others count up. */
void nd_engine_advertise_node(nd_engine *e, uint32_t node, const char *host, uint32_t port, uint32_t tls_port);
void nd_engine_attach_rings(nd_engine *e, nd_ringset *rings, nd_routing_table *page); /* borrowed, must outlive e */

int nd_engine_epoll_fd(nd_engine *e);
const nd_timeouts *nd_engine_timeouts(const nd_engine *e); /* stays current as long as e lives */

void nd_engine_refuse_writes(nd_engine *e, int text); /* text kind for commands that need space, -1 = none */
uint64_t nd_engine_pending_count(nd_engine *e);       /* commands accepted and not yet answered */

int nd_engine_next_call_result(nd_engine *e, uint32_t *token, const uint8_t **p,
                               uint64_t *n); /* view valid until the next call */
int nd_engine_event_next(nd_engine *e, nd_event *out);
uint64_t nd_engine_events_dropped(nd_engine *e, uint32_t kind); /* events lost to a full queue since the last call */
/* cffi:end */

/* Parts of the engine, each with the header that defines it. */
typedef struct conn conn;                 /* clients/conn.h */
typedef struct backpressure backpressure; /* clients/backpressure.h */
typedef struct group group;               /* group.h */
typedef struct batch batch;               /* groups/log/batch.h */
typedef struct remote remote;             /* remotes.h */
typedef struct peer peer;                 /* peers/peer.h */

#define MOVED_BYTES (ND_HOST_BYTES + 32) /* size of a MOVED error */

typedef struct node_address { /* the client address of another node's worker 0 */
    uint32_t node, port, tls_port;
    char host[ND_HOST_BYTES];
} node_address;

typedef struct call_done {
    uint32_t token;
    uint8_t *p;
    size_t n;
} call_done;

typedef struct call {
    uint32_t token;
    uint16_t peer; /* worker + 1, 0 = here */
    bool write;
    uint32_t start_ms;
} call;

#define LISTENERS 8

typedef struct client_inbox {
    int send_fd, receive_fd;
} client_inbox;

struct nd_engine {
    nd_engine_cfg cfg;
    nd_store *store;
    nd_cmdtab *tab;
    nd_metrics *m;
    nd_ringset *rings;
    uint64_t rings_drained_us;    /* when the rings were last read to their end */
    uint32_t polls_since_drained; /* of the rings */
    nd_shm *pacing_shm;           /* groups/engines/pacing.h */
    nd_routing_table *page;
    int epoll_fd;
    struct turn_events *polled; /* NULL unless a turn/wake.h waits in that set */
    int listen_fd[LISTENERS];   /* by port kind, | ND_LISTEN_TLS, | ND_LISTEN_INBOX */
    uint64_t now_us;
    uint64_t stamp;        /* the time for reads, and for clients that wait for a key */
    uint64_t *ends;        /* set by nd_engine_set_replay_limits; NULL = replay all entries */
    uint64_t place;        /* nd_cmd.place while a transaction's reads run */
    const nd_reach *reach; /* nd_cmd.reach while a command runs in a workspace */
    uint64_t newest;       /* highest timestamp seen; new entries get higher ones */
    int64_t seal_ms;       /* the expiry time of new entries, set by nd_engine_set_expiry_time */
    uint64_t reads;        /* number of reads, which gives each its own random seed */
    uint32_t command;      /* index of the running command in its log entry */
    read_size read_size;
    uint32_t python_commands; /* those that this turn has handed to Python */
    size_t made;              /* bytes of replies made since the turn, or its second half, began */
    uint64_t busy_ns;         /* total time in scripts and TIMED commands (clients/turn_time.h) */
    uint64_t remote_ns;       /* the part of busy_ns spent on other nodes' commands in this turn */
    int fatal;
    int refuse;           /* ND_TEXT_* error for writes that need space, or -1 */
    nd_guard guard;       /* damage guard of the running command (groups/rows/damage.h) */
    uint32_t entry_level; /* the apply level of the entry that is being applied, 0 = none is */
    uint32_t level;       /* the cluster's apply level; commands of a higher one are refused */
    bool owes;            /* series updates for other vShards may be pending (groups/txn/series_rules.h) */
    /* The last command needs archived data, and had no effect (groups/engines/cold_fetch.h). */
    uint8_t lacks;
    uint64_t window;      /* unacknowledged reply bytes that a worker may send to another worker's client */
    bool leaving;         /* set by nd_engine_begin_drain */
    bool refuses_sockets; /* set when the sidecars are dismissed */
    bool tells;           /* backpressure.taken has grown since the rings were last flushed */
    bool probes;          /* some rows are only on disk, so commands may have to be parked (groups/queues/parking.h) */
    conn **conns;         /* client connections, by index */
    const struct conn_hooks *hooks;
    list free_conns, dirty, resume, py_queue;
    wait_state waits;
    nd_shm *node; /* has the other workers' counters; NULL = they do not count */
    uint32_t node_connections_max;
    uint32_t conns_open, next_gen, life; /* life: distinguishes this process from its predecessors */
    group *groups;                       /* by number */
    uint32_t groups_n;                   /* highest group number in use + 1 */
    uint32_t halted_n;                   /* groups that are halted; almost always none */
    uint32_t shared_n;                   /* groups with members elsewhere */
    uint64_t tail_bytes;
    uint32_t unapplied_locks[ND_VSHARDS]; /* the lock requests in this worker's batches, by vShard */
    remote *remotes;                      /* array of REMOTES_MAX */
    const struct nd_carrier *carrier;     /* the transport of their lanes, or NULL */
    uint32_t remotes_n;
    uint64_t last_tag; /* of the commands forwarded to other nodes; it counts up from a random number */
    uint32_t member;   /* this worker's member id in replicated groups; 0 = none yet */
    bool went_on;      /* see nd_engine_forwarding_resumed */
    list open_groups;
    uint64_t batches_n; /* how many have been opened */
    batch *pool;
    uint32_t pool_n;
    uint64_t pool_bytes;
    uint64_t gathered_bytes, pending;
    uint32_t vshard_first, vshard_last; /* this worker's range */
    nd_wal_rec *recs;
    batch **rec_batches;
    uint32_t recs_n;
    backpressure *backpressure; /* by worker number */
    peer *peers;                /* by worker number */
    renewals renewals;
    call *calls;
    uint32_t calls_n, calls_cap;
    call_done *done;
    uint32_t done_head, done_n, done_cap;
    uint8_t *done_last;
    nd_event events[64];
    uint32_t events_head, events_n;
    uint64_t events_dropped[ND_EVENT_KINDS];
    nd_reply reply; /* scratch buffer for the running command's reply */
    nd_arg *argv;   /* scratch for decoded commands */
    uint32_t argv_cap;
    uint8_t *rbuf;
    uint8_t *rest; /* the client's input after the command that is being dispatched */
    size_t rest_n;
    char texts[ND_TEXTS][160];
    char hosts[ND_WORKERS_MAX][ND_HOST_BYTES];
    uint32_t ports[ND_WORKERS_MAX];
    node_address *others;
    uint32_t others_n;
    const nd_cmdrow *expire_row, *hexpire_row, *evict_row, *free_row, *time_row, *spread_row, *empty_row, *split_row;
    const nd_cmdrow *mirror_row, *fence_row, *vsim_row, *scan_row;
    const nd_cmdrow *group_locks_row, *group_slices_row;
    const nd_cmdrow *lock_row, *slice_row, *place_row, *state_row, *delete_row;
    const nd_cmdrow *read_row, *exec_row, *watch_row, *call_row; /* these carry a transaction, WATCH or script */
    const nd_cmdrow *optimistic_read_row, *worker_read_row, *copy_row, *borrow_row;
    const nd_cmdrow *outcome_row, *pages_row, *export_row, *stage_row, *question_row;
    bool in_record; /* a mirrored record is running, which may pass the write fence (groups/vshard/mirror.h) */
    bytes splits;   /* applied splits (nd_split, groups/split.h) that Python has not collected yet */
    struct access_state *access;
    uint32_t locked_n; /* number of vShards that are locked or have a queue (groups/txn/locks.h); almost always 0 */
    struct watch_table *watched;
    struct txn_state *txns;
    struct pipelines *pipelines;
    struct locks *locks;
    struct receipts *receipts;
    struct question_list *questions;
    struct coordinator *coordinator;
    struct follower_reads *follower_reads;
    struct script_state *script;
    struct pubsub *pubsub;
    struct notify *notify;
    struct tracking *tracking;
    struct remote_changes *remote_changes;
    struct evictor *evictor;
    struct blocking *blocking;
    struct clients *clients;
    struct command_costs *costs;
    struct databases *databases;
    uint8_t *noop_credits; /* noop_writes.h */
    struct tls_state *tls;
    struct feed *feed;
    struct colds *colds;
    struct nd_cold *cold; /* the part of `colds` that commands use */
    struct parking *parking;
    struct vector_sets *vector_sets;
    struct key_journal *key_journals;
    uint64_t vshard_commands[ND_VSHARDS + 1]; /* commands run here; the last item is ND_VSHARD_PRIVATE */
    uint32_t cost_ns[ND_COMMAND_ROWS]; /* moving average of each TIMED command, by row; 0 = it has not run here */

    bool all_indexed[ND_VSHARDS]; /* see nd_cmd */

    uint16_t group_numbers[ND_VSHARDS]; /* by vShard: the group that takes its commands */

    client_inbox inboxes[2][ND_WORKERS_MAX]; /* plain and TLS, by worker (turn/handoff.h) */
};

void address_text(const void *from, char *to, size_t n); /* writes "" if the address is unknown */
/* Queues an event for the log. Returns NULL if the queue is full. */
nd_event *nd_engine_log_event(nd_engine *e, uint32_t kind, uint32_t about, uint64_t value, const char *text);
void finish_python_call(nd_engine *e, uint32_t token, const uint8_t *p, size_t n);
const node_address *find_node_address(const nd_engine *e, uint32_t node); /* NULL for this node or an unknown one */
/* Formats the MOVED error that redirects a client to a worker of another node. */
void format_moved_error(const node_address *to, uint32_t worker, bool tls, uint32_t slot_number, char *text, size_t n);
#endif
