/* cmd.h: the interface of command functions, and the table that finds them by name.
 *
 * One row per command lives in Python (workers/commands/<family>.py): name, arity, flags, key positions, family, a stable log
 * id, and the C function's name. At start the worker fills an nd_cmdtab from these rows; C only ever sees the table.
 * A command function reads (store, stamp, seed, arguments) and nothing else: no clock, no configuration, no randomness, so
 * that every replica reaches the same rows. A write runs when its entry is committed, a read when its worker may serve it.
 */
#ifndef ND_CMD_H
#define ND_CMD_H
#include "base/levels.h"
#include "base/nd.h"
#include "commands/reply.h"
#include "store/store.h"

/* cffi:begin */
#define ND_CMD_WRITE 1      /* goes through the log */
#define ND_CMD_READ 2       /* served from the store once the connection's earlier writes on the vShard are applied */
#define ND_CMD_PYTHON 4     /* handed to Python when the connection has nothing pending; parsing waits for the reply */
#define ND_CMD_FAST 8       /* answered by C at once, no key: PING, ECHO */
#define ND_CMD_GROUP_ALL 16 /* internal: covers a whole group (FLUSHALL, DBSIZE); may read a halted one */
#define ND_CMD_INTERNAL 32  /* never accepted from a client */
#define ND_CMD_SIDECAR 64   /* internal: the graph process may send it, also in a transaction */
#define ND_CMD_DENYOOM 128  /* refused with -NOSPACE / -OVERLOAD when the disk floor or memory limit is reached */
#define ND_CMD_NO_AUTH 512  /* allowed to everyone, also before authentication, such as AUTH and QUIT */
#define ND_CMD_VARIABLE_ACCESS 1024 /* whether its keys are read, written or both follows from the arguments (acl.c) */
#define ND_CMD_ONCE 2048            /* wraps another command, whose keys and access rules apply */
#define ND_CMD_VALUE 4096           /* answers with the whole values of keys that it reads: its reply may be large */
#define ND_CMD_SESSION 8192         /* controls the connection's transaction; handled in multi.c */
#define ND_CMD_SPLIT 16384          /* may have keys of several vShards: done key by key, the replies are joined */
#define ND_CMD_TXN 32768            /* internal: carries a transaction or a WATCH for another worker's client */
#define ND_CMD_PUBSUB 65536         /* a pub/sub command; handled in pubsub.c */
#define ND_CMD_GROWS 131072         /* may make a row much larger than its arguments are (row_growth.c) */
#define ND_CMD_LEADER 262144        /* internal: calls are forwarded to the group's leader */
#define ND_CMD_BLOCKS 524288        /* may block on its keys (blocking.c); its function never does */
#define ND_CMD_CHANGES 1048576      /* delayed while writes are paused; includes Python commands and messages */
#define ND_CMD_TIMED 2097152        /* may be slow, so it is timed for the slow log (clients.h) */
#define ND_CMD_TO_DB 4194304        /* may name another database; handled in databases.c */
#define ND_CMD_SCRIPT 8388608       /* runs a script; handled in eval.c */
#define ND_CMD_PATTERNS 16777216    /* arguments may name keys by patterns, as in SORT (cmd_util.h) */
#define ND_CMD_ADMIN 33554432       /* administrative: MONITOR does not show it */
#define ND_CMD_RETURNS 67108864     /* its reply may contain stored data of any size */
#define ND_CMD_LATEST 1073741824    /* with LATEST it also reads the source of its series: series/rules.h */

/* Traits: what transactions and scripts must know of a command. workers/commands/row.py explains each. */
#define ND_TRAIT_RANDOM 1
#define ND_TRAIT_CURSOR 2
#define ND_TRAIT_SERIES 4
#define ND_TRAIT_DOCUMENT 8
#define ND_TRAIT_RENAMES 16
#define ND_TRAIT_DELETES 32
#define ND_TRAIT_POPS_FIRST 64
#define ND_TRAIT_POPS_MEMBERS 128
#define ND_TRAIT_MOVES_ELEMENT 256
#define ND_TRAIT_NAMES_ENDS 512
#define ND_TRAIT_MOVES_MEMBER 1024
#define ND_TRAIT_CREATES_RULE 2048
#define ND_TRAIT_DELETES_RULE 4096
#define ND_TRAIT_WRITES_RANGE 8192
#define ND_TRAIT_PUBLISHES 16384
#define ND_TRAIT_BEGINS_MULTI 32768
#define ND_TRAIT_LISTS_KEYS 65536
#define ND_TRAIT_SCANS_KEYS 131072
#define ND_TRAIT_COUNTS_KEYS 262144
#define ND_TRAIT_DRAWS_KEY 524288
#define ND_TRAIT_TELLS_TIME 1048576
#define ND_TRAIT_COUNTS_REPLICAS 2097152
#define ND_TRAIT_SELECTS_DB 4194304
#define ND_TRAIT_READS_ALL_GROUPS 8388608

#define ND_CMD_IDS_MAX 1024
/* The highest apply level that this version knows. An entry's header has the cluster's level in use. The level
 * rises with each change that older versions would misread: see nodedb_node/membership/levels.py. */
#define ND_APPLY_LEVEL 15
#define ND_ACL_READ 1 /* the access of a command to a key, as access rules see it */
#define ND_ACL_WRITE 2

typedef struct nd_cmdtab nd_cmdtab;
nd_cmdtab *nd_cmdtab_new(void);
void nd_cmdtab_free(nd_cmdtab *t);
/* Adds a command. name: lower case, "container|sub" for a subcommand. arity counts the name, negative = at least. Keys:
 * first, last (negative counts from the end), step as in COMMAND INFO; first 0 = none. fn: name of a C function
 * registered in cmd.c, or "" . id: the number the log carries, never reused. Returns 0, -EEXIST (name or id taken),
 * -ENOENT (no such C function). */
int nd_cmdtab_add(nd_cmdtab *t, const char *name, uint16_t id, int16_t arity, uint32_t flags, int16_t key_first,
                  int16_t key_last, int16_t key_step, const char *fn);
/* Sets the access of a command to its first key and to the others: ND_ACL_READ | ND_ACL_WRITE; 0 = it only looks whether they
 * exist. */
void nd_cmdtab_set_key_access(nd_cmdtab *t, uint16_t id, uint8_t first, uint8_t others);
/* Says whether a write may change its first key, and the others. Until this is called it may change all. Access rules are another
 * matter: XREADGROUP changes its streams, though a user needs only the right to read them. */
void nd_cmdtab_set_keys_written(nd_cmdtab *t, uint16_t id, uint8_t first, uint8_t others);
/* Declares that argv[at] counts the keys that follow it, `step` arguments apart. One fixed key may precede it. */
void nd_cmdtab_set_numkeys_position(nd_cmdtab *t, uint16_t id, uint8_t at, uint8_t step);
/* Declares that the keys follow the word STREAMS, and are followed by as many ids. */
void nd_cmdtab_set_keys_after_streams(nd_cmdtab *t, uint16_t id);
/* Declares that another key may follow the word STORE or STOREDIST, from argv[at] on. */
void nd_cmdtab_set_store_keyword(nd_cmdtab *t, uint16_t id, uint8_t at);
void nd_cmdtab_set_traits(nd_cmdtab *t, uint16_t id, uint32_t traits);
/* Sets the lowest apply level at which all versions run the command with the same result. The default is 1. */
void nd_cmdtab_set_apply_level(nd_cmdtab *t, uint16_t id, uint8_t level);

/* Rules for when a write publishes its keyspace event (notify.h). */
#define ND_TELL_ALWAYS 1  /* unless it is refused */
#define ND_TELL_DONE 2    /* if its reply is not zero, empty or nil */
#define ND_TELL_EACH 3    /* as ND_TELL_DONE, but for each key */
#define ND_TELL_STORED 4  /* if its destination exists afterwards */
#define ND_TELL_SET 5     /* if SET's conditions held */
#define ND_TELL_TIMED 6   /* always, together with an expiry event */
#define ND_TELL_GETEX 7   /* according to how GETEX changed the expiry */
#define ND_TELL_CHANGED 8 /* if the key's value has changed */
#define ND_TELL_BYTES 9   /* SETRANGE, if there are bytes to set */
#define ND_TELL_POPPED 10 /* for the key that was popped */
#define ND_TELL_PAIR 11   /* one event for the source, and one for the destination */
#define ND_TELL_ADDED 12  /* XADD, with a second event if entries were trimmed */
#define ND_TELL_JOINED 13 /* a stream's group got a new consumer */
/* class: ND_NOTIFY_*; other: the second event of ND_TELL_PAIR and ND_TELL_ADDED. Names have at most 23 bytes. */
void nd_cmdtab_set_keyspace_event(nd_cmdtab *t, uint16_t id, uint32_t class, uint32_t rule, const char *name,
                                  const char *other);
/* cffi:end */

typedef struct nd_cmd nd_cmd;
typedef void (*nd_cmd_fn)(nd_cmd *c);

typedef struct nd_cmdrow {
    char name[32];
    uint16_t id;
    int16_t arity, key_first, key_last, key_step;
    uint32_t flags;
    nd_cmd_fn fn;
    uint8_t key_access[2]; /* for the first key, and for the others */
    bool key_written[2];   /* for the first key, and for the others */
    uint8_t level;
    uint16_t number;   /* the row's index in the table */
    uint8_t key_count; /* index of the argument that holds the number of keys, or 0 */
    uint8_t key_each;  /* distance between the counted keys */
    uint8_t key_word;  /* first argument at which STORE key may occur; 0 = never */
    bool key_streams;  /* the keys follow STREAMS */
    uint32_t traits;   /* ND_TRAIT_* */
} nd_cmdrow;

/* The keys and the time for which a command with the flag BLOCKS waits. */
typedef struct nd_waits {
    uint32_t first, end; /* range of the arguments that are keys */
    int64_t timeout_ms;  /* 0 = for ever */
    uint8_t type;        /* the collection type that it waits for */
    bool once;           /* the command replies at once instead of blocking */
    bool polls;          /* the command is retried regularly, because time alone can unblock it */
    uint32_t group;      /* index of the argument that names the consumer group, or 0 */
} nd_waits;

/* A callback of a private store. It receives each key that a command reads though no argument names it (cmd_util.h). */
typedef struct nd_reach {
    void (*note)(void *ctx, const nd_arg *key);
    void *ctx;
} nd_reach;

#define ND_VSHARD_ANY (ND_VSHARDS + 1) /* as the vShard of a read: each key is looked up in its own */

struct nd_cmd {
    nd_store *store;
    const nd_cmdtab *tab;
    uint32_t vshard;                    /* the vShard of the command's keys */
    uint32_t vshard_first, vshard_last; /* the group's range, inclusive, for a read with GROUP_ALL */
    uint64_t stamp;     /* HLC of the entry (writes) or of the reading turn (reads): ms << 16 | logical */
    int64_t now_ms;     /* the time that decides expiry (groups/rows/entry_time.h) */
    uint64_t seed;      /* random seed: equal on all replicas for a write, unique for a read */
    uint64_t place;     /* for a transaction's reads: the last log index that the vShard may reflect */
    uint32_t number;    /* index in its entry; with the stamp, unique within the group */
    uint32_t level;     /* the apply level of a write's entry; 0 for a read */
    const nd_arg *argv; /* argv[0] is the name as sent; borrowed for the call */
    uint32_t argc;
    nd_reply *reply;
    uint32_t found, missed; /* key lookups that hit and missed */
    uint32_t paged;         /* number of collections that the command has converted to pages */
    size_t max_reply_size;  /* byte limit; a command with a larger multi-value reply returns an error */
    int fatal;              /* set to the store's -errno when a store call fails: the worker stops */
    bool stopped;           /* an error was replied (typed.h) */
    bool owes;              /* the command has queued updates for other vShards (series/outbox.h) */
    bool reads;    /* the command may read archived parts of series, which not all replicas cache (series/cold.h) */
    uint8_t lacks; /* the command needs archived parts that are not cached, and had no effect */
    size_t parts_bytes;     /* size of the archived parts that the command needs */
    struct nd_cold *cold;   /* the cache of archived parts, or NULL */
    bool *all_indexed;      /* by vShard: the label index is known to list all series; may be NULL */
    const nd_reach *reach;  /* NULL, except in some private stores */
    struct nd_guard *guard; /* checks the collections that it opens (store/coll.h); may be NULL */
    nd_waits *waits;        /* if set, the command only reports what it waits for (cmd_waits, typed.h) */
};

typedef struct nd_keyevent {
    uint32_t class, rule; /* rule 0: no event */
    char name[24], other[24];
} nd_keyevent;
const nd_keyevent *nd_cmdtab_event_of(const nd_cmdtab *t, const nd_cmdrow *row);

/* Finds a command by its case-insensitive name, and by argv[1] if it has subcommands. Returns NULL if it is unknown. */
const nd_cmdrow *nd_cmdtab_find(const nd_cmdtab *t, const nd_arg *argv, uint32_t argc);
const nd_cmdrow *nd_cmdtab_by_id(const nd_cmdtab *t, uint16_t id);
/* Returns the row of the command that ONCE wraps, with its first argument in *at, or NULL if it is unknown. For other
 * commands, returns `row` and sets *at to 0. */
const nd_cmdrow *nd_cmdtab_unwrap_once(const nd_cmdtab *t, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                                       uint32_t *at);
/* Returns the index in argv of the n-th key, counted from 0, or 0 if there are no more keys. */
uint32_t nd_cmdrow_nth_key_index(const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, uint32_t n);
/* Whether the command may change its n-th key. */
static inline bool nd_cmdrow_writes_key(const nd_cmdrow *row, uint32_t n) { return row->key_written[n > 0]; }
/* Whether other arguments determine the key positions. If they are invalid, the command has no keys and fails. */
static inline bool nd_cmdrow_has_movable_keys(const nd_cmdrow *row) { return row->key_count != 0 || row->key_streams; }
static inline bool nd_cmdrow_has_keys(const nd_cmdrow *row)
{
    return row->key_first != 0 || nd_cmdrow_has_movable_keys(row);
}
static inline bool nd_cmdrow_has_one_key(const nd_cmdrow *row)
{
    return row->key_first == row->key_last && (row->key_count | row->key_word | row->key_streams) == 0;
}
/* Returns the number of trailing arguments that apply to every key, such as JSON.MGET's path. */
static inline uint32_t nd_cmdrow_count_args_after_keys(const nd_cmdrow *row)
{
    return row->key_last < -1 ? -1u - (uint32_t)row->key_last : 0;
}
/* Whether the arguments of a command with the flag SPLIT divide evenly among its keys. */
static inline bool nd_cmdrow_args_divide_among_keys(const nd_cmdrow *row, uint32_t argc)
{
    return (argc - 1 - nd_cmdrow_count_args_after_keys(row)) % (uint32_t)row->key_step == 0;
}
#define ND_CMD_PART_ARGS 4 /* most arguments of a per-key part: name, key, its own and shared arguments */
#define ND_CMD_ERROR_BYTES 512
/* Error texts for a name that nd_cmdtab_find did not know, and for an argument count that does not fit the arity. */
void nd_cmdtab_unknown_command_error(const nd_cmdtab *t, const nd_arg *argv, uint32_t argc,
                                     char text[ND_CMD_ERROR_BYTES]);
void nd_cmdrow_wrong_arity(const nd_cmdrow *row, char text[ND_CMD_ERROR_BYTES]);
static inline bool nd_cmdrow_arity_fits(const nd_cmdrow *row, uint32_t argc)
{
    return row->arity >= 0 ? argc == (uint32_t)row->arity : argc >= (uint32_t)-row->arity;
}

/* Registered functions, one array per family file; cmd.c joins them. */
typedef struct nd_cmd_reg {
    const char *name;
    nd_cmd_fn fn;
} nd_cmd_reg;
extern const nd_cmd_reg nd_cmds_string[], nd_cmds_bitmap[], nd_cmds_generic[], nd_cmds_node[], nd_cmds_once[],
    nd_cmds_hash[], nd_cmds_hash_time[], nd_cmds_hash_clock[], nd_cmds_set[], nd_cmds_zset[], nd_cmds_list[],
    nd_cmds_state[], nd_cmds_zset_store[], nd_cmds_hyperloglog[], nd_cmds_geo[], nd_cmds_sort[], nd_cmds_lcs[],
    nd_cmds_dump[], nd_cmds_json[], nd_cmds_json_parts[], nd_cmds_stream[], nd_cmds_stream_read[],
    nd_cmds_stream_group[], nd_cmds_stream_info[], nd_cmds_txn_records[], nd_cmds_series[], nd_cmds_series_read[],
    nd_cmds_search[], nd_cmds_series_find[], nd_cmds_series_several[], nd_cmds_series_owed[], nd_cmds_suggest[],
    nd_cmds_string_if[], nd_cmds_stream_refs[], nd_cmds_vset[], nd_cmds_vset_near[], nd_cmds_series_cold[],
    nd_cmds_check[], nd_cmds_records[], nd_cmds_graph[], nd_cmds_mirror[], nd_cmds_bloom[]; /* end: {NULL, NULL} */
#endif
