/* encoding.h: a transaction as it travels between workers and nodes, and the walks over its commands. */
#ifndef ND_GROUPS_REQUESTS_ENCODING_H
#define ND_GROUPS_REQUESTS_ENCODING_H
#include "engine/engine.h"
#include "groups/requests/request.h"

#define TXN_BYTES_MAX (ND_ENTRY_BYTES_MAX - 65536) /* most bytes that a transaction may log, to fit one WAL append */
#define TXN_HEAD_BYTES 5                           /* request header: u32 number of commands, u8 flags; 1 = single */
#define WATCH_HEADER 16                            /* size of the fields before each key in txn_request.watches */
/* Flag in a request to the coordinator: its optimistic reads have failed, so the coordinator need not try them again. */
#define READ_FAILED 4
#define REQUEST_WRITES 2     /* likewise: it has a write */
#define REQUEST_DIVIDED 8    /* likewise: txn_request.divided */
#define REQUEST_RUN 16       /* in a request to a leader: txn_request.is_run */
#define REQUEST_FIRST_RUN 32 /* likewise: txn_request.is_first_run */

/* A request to run a transaction; the buffers belong to the caller. `commands` is encoded as in a log entry (batch.c),
 * with vShard ND_VSHARD_NONE for a command that has no key, or keys in several vShards. `watches` has, for each watched
 * key: u64 version at the time of WATCH (watch.h), u16 vShard, u8 whether the key existed, u8 0, u32 length, key. */
typedef struct txn_request {
    nd_arg commands, watches;
    uint32_t n;
    bool single;  /* a single command, whose reply is not wrapped in an array */
    bool divided; /* `commands` holds shares (txn/shares.h), and the reply is their results; for the coordinator only */
    bool is_run;  /* a connection's plain commands on one slot, which need not all run (txn/run_limits.h) */
    bool is_first_run; /* that run has its connection's oldest command, and there is room for large replies */
} txn_request;

#define TXN_LEFT_OUT "ERR applied, but its reply is left out: the replies exceed output_bytes_max"

/* Decodes the command at offset *at and advances *at. Returns false at the end. The arguments stay valid until the next
 * command is decoded. */
bool next_command(nd_engine *e, const txn_request *ask, size_t *at, command *c);

typedef struct command_cursor { /* the position of next_vshard_command; begins as zero */
    size_t at;
    command split; /* the command that is being taken apart, if `key` is not 0 */
    uint32_t key;
    nd_arg argv[ND_CMD_PART_ARGS];
} command_cursor;

/* Like next_command, but gives only commands on one vShard, and takes apart those that run key by key. No other command
 * may be decoded between two calls. */
bool next_vshard_command(nd_engine *e, const txn_request *ask, command_cursor *at, command *c);
/* Copies the request's buffers to `room`, which must hold both, and returns a request that uses the copies. */
txn_request txn_request_copy(const txn_request *ask, uint8_t *room);
bool is_split_across_vshards(const command *c); /* whether the command spans several vShards and runs key by key */
/* Whether the command spans several vShards and needs all its keys at once (workspace.h). */
bool needs_workspace(const command *c);
static inline bool is_script(const command *c) { return (c->row->flags & ND_CMD_TXN) != 0; }
/* Whether the command begins an operation of a merged pipeline (turn/pipeline_merge.c). */
bool is_pipeline_separator(const command *c);
/* Whether the command may read keys that it does not name, outside this vShard, and all nodes support running it like a
 * distributed script. Applies to SORT with patterns, and to time series reads with the LATEST option whose keys span
 * vShards. */
bool reads_unnamed_remote_keys(const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, uint32_t vshard);
/* Builds the single-key command for argv[i] of a command that runs key by key, such as MSET. Returns the number of
 * arguments in `part`. */
uint32_t single_key_command(const command *c, uint32_t i, nd_arg part[ND_CMD_PART_ARGS], uint32_t *vshard);
uint32_t key_args_end_index(const command *c); /* returns the argv index just past the last key and its values */
/* Decodes and returns the watched key at offset *at, and advances *at. *mark is the key's version at WATCH. */
nd_arg next_watch(const txn_request *ask, size_t *at, uint64_t *mark, uint32_t *vshard, int *existed);
/* Encodes the transaction as a request to another worker, and returns the request's entry in the command table. `argv`
 * points into `head` and the buffers of `ask`. */
const nd_cmdrow *txn_encode_request(const nd_engine *e, const txn_request *ask, bool writes,
                                    uint8_t head[TXN_HEAD_BYTES], nd_arg argv[4]);
txn_request txn_decode_request(const nd_arg *argv, uint32_t argc);
bool watches_are_well_formed(const nd_arg *watches);
/* Encodes the transaction as a request to the coordinator (nd.spread). The arguments are as for txn_encode_request. */
const nd_cmdrow *coordinator_encode_request(const nd_engine *e, const txn_request *ask, bool writes,
                                            uint8_t head[TXN_HEAD_BYTES], nd_arg argv[4]);
/* Whether the transaction has a script, or another command that may use keys that it does not name. */
bool transaction_may_use_unnamed_keys(nd_engine *e, const txn_request *ask);
bool may_use_unnamed_keys(const txn_request *asked, const command *c); /* the same for one command */
#endif
