/* turn.h: the data path of one worker, from client bytes to replies, a batch at a time.
 *
 *   poll     accept, read and scan client sockets; serve reads; gather writes into the open batch of their group; send what
 *            other workers own to their rings, and take in what they sent
 *   seal     close the open batches and show them as WAL records: Python's log gives each its term and index and writes them
 *   commit   apply committed batches to the store through the command functions, in order, and place the replies
 *   flush    one write per connection that has output, one publish per ring
 *
 * Loop thread only; no function blocks and none calls Python. A reply is placed in the slot that its command took when
 * it was read, so that a connection's replies leave in the order of its commands whatever order they are made in. A
 * write is never visible before it is committed. A connection's read waits for its own earlier writes to the vShard,
 * and for nothing else. The entry format (what the log carries) is a byte table at the top of batch.c. Integers
 * returned are counts or -errno; a negative return from poll, commit or replay is fatal for the worker.
 */
#ifndef ND_TURN_H
#define ND_TURN_H
#include "clients/clients.h"

/* cffi:begin */
int nd_engine_new(const nd_engine_cfg *cfg, nd_store *store, nd_cmdtab *tab, nd_metrics *metrics, nd_engine **out);
void nd_engine_free(nd_engine *e);
int nd_engine_listen(nd_engine *e, int fd, uint32_t port_kind); /* takes a listening, non-blocking socket; owned by e */
void nd_engine_unlisten(nd_engine *e);
/* Lends the engine a worker's inbox (handoff.h). After all are set, listen to the own one with ND_LISTEN_INBOX. */
#define ND_LISTEN_INBOX 4
void nd_engine_set_inbox(nd_engine *e, uint32_t worker, uint32_t tls, int send_fd, int receive_fd);
/* Adopts a connected, non-blocking socket as a client whose commands are forwarded as on the shared port. Returns 0
 * and owns fd, -EMFILE if there are too many clients, or -ESHUTDOWN. */
#define ND_ADOPT_CLIENT 0  /* an ordinary client, which authenticates as usual */
#define ND_ADOPT_SIDECAR 1 /* a sidecar has no user, and may name the keys that clients may name in database 0 */
#define ND_ADOPT_GRAPHS 2  /* a sidecar that may also name the keys of the hidden database (base/database.h) */
#define ND_ADOPT_TABLES 3  /* a sidecar that may also write the keys of owned tables (clients/owned_keys.h) */
int nd_engine_adopt_socket(nd_engine *e, int fd, uint32_t kind, uint32_t *conn, uint32_t *gen);

/* `stamp` is the time of reads; its milliseconds judge expiry, and may go back. `rung`: the rings' wake-up
 * descriptor is readable and must be cleared. */
int nd_engine_poll(nd_engine *e, uint64_t now_us, uint64_t stamp, uint32_t rung);
int nd_engine_flush(nd_engine *e, uint64_t now_us);
int nd_engine_check_timeouts(nd_engine *e, uint64_t now_us);         /* deadline sweep; call every 100 ms or so */
const uint64_t *nd_engine_vshard_command_counts(const nd_engine *e); /* by vShard, how many commands were run here */

/* The time that a write may spend on the way between nodes, which admission does not take for a queue. */
void nd_engine_set_distance(nd_engine *e, uint32_t distance_ms);

void nd_engine_begin_drain(nd_engine *e); /* from now on, a reply that leaves a client idle closes its connection */
#define ND_DISMISS_IDLE_CLIENTS 0         /* those that are blocked, or between two pipelines */
#define ND_DISMISS_CLIENTS 1
#define ND_DISMISS_SIDECARS 2 /* also refuses their new connections */
/* During a drain: these connections begin no further command, and close once their replies have arrived. Returns how
 * many connections the clients, or the sidecars, still have. Repeat it, with a flush, until none is left. */
uint32_t nd_engine_dismiss(nd_engine *e, uint32_t whom, uint64_t now_us);

/* Run an internal command in a worker (this one or another) and get its raw reply through nd_engine_next_call_result.
 * argv[0] is the name. vshard chooses the group for ND_CMD_GROUP_ALL, and is the key's vShard otherwise. For such a
 * command, its upper 16 bits may say where the caller believes the group ends (split_outdates_command in
 * groups/split.h). 0, -ENOENT, -EAGAIN (ring full). */
int nd_engine_call(nd_engine *e, uint32_t token, uint32_t worker, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                   uint32_t resp, uint64_t now_us);
#define ND_FLUSH_BYTES 16384
/* Encodes a transaction that empties a database, or all (16), and spares tables. argv points into the buffer. Returns
 * the worker to call with it, for vShard 0, or UINT32_MAX if none has that vShard. */
uint32_t nd_engine_encode_flush(nd_engine *e, uint32_t db, uint8_t buffer[ND_FLUSH_BYTES], nd_arg argv[4]);

/* A command for Python. Valid until the reply is given; argv is owned by the engine. */
typedef struct nd_python_cmd {
    uint32_t conn, gen;
    uint32_t argc;
    const nd_arg *argv;
    char name[32];
} nd_python_cmd;

/* Python's side of commands. */
int nd_engine_python_next(nd_engine *e, nd_python_cmd *out); /* 1 = *out filled, 0 = none */
/* Sends the next part of a long reply, so that no turn copies all of it. Returns 0 if the client has gone. */
int nd_engine_python_reply_part(nd_engine *e, uint32_t conn, uint32_t gen, const uint8_t *p, uint64_t n);
void nd_engine_python_reply(nd_engine *e, uint32_t conn, uint32_t gen, const uint8_t *p, uint64_t n,
                            uint32_t close_after);
/* Dispatches the command again, after Python has fetched what it lacked. Returns 0 if the client has gone. */
int nd_engine_python_redispatch(nd_engine *e, uint32_t conn, uint32_t gen);
/* cffi:end */

/* If commands wait to go to other workers, sends all output for workers now, ahead of nd_engine_flush. */
void turn_send_forwarded_commands(nd_engine *e);

#define PYTHON_COMMANDS_PER_TURN 32 /* each takes as long as hundreds of others, which wait meanwhile */

static inline bool may_run_python_command(const nd_engine *e)
{
    return e->py_queue.n && e->python_commands < PYTHON_COMMANDS_PER_TURN;
}

static inline bool has_python_work(const nd_engine *e) { return may_run_python_command(e) || e->clients->requests_n; }
/* A copy of the command waits for Python, which answers it once everything before it is answered. */
void conn_defer_to_python(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
#endif
