/* group.h: a worker's state for each of its groups: the leader, the applied position and the waiting commands.
 *
 * The files in groups/ apply entries to it, and keep the tail of its log.
 */
#ifndef ND_GROUP_H
#define ND_GROUP_H
#include "engine/engine.h"
#include "engine/store_failure.h"

/* cffi:begin */
#define ND_HASH_EVERY 1024
#define ND_HASH_MARKS 16
typedef struct nd_state_hash {
    uint64_t index, hash;
} nd_state_hash;
/* cffi:end */

typedef struct log_tail_entry log_tail_entry;
typedef struct forward_cmd forward_cmd;

typedef struct log_tail {
    log_tail_entry *v; /* ring of cap entries, a power of two */
    uint32_t cap, head, n;
    uint64_t first; /* log index of the oldest entry */
} log_tail;

typedef struct away { /* one group's commands to be forwarded, in the order of their arrival here */
    forward_cmd *first, *last;
    forward_cmd *unsent; /* no command before this one waits to be sent; NULL if none does */
    forward_cmd *cursor; /* the command before the one that the latest reply was for, or NULL */
    uint32_t doubts;     /* number of writes whose outcome is being asked for */
    bool has_unasked;    /* a write in doubt may lack its question */
    bool guests;         /* some of the commands came from other nodes; they wait to run here, or were passed on */
    bool declined;       /* this leader's log accepts nothing at present, so do not retry at once */
    uint64_t reviewed;   /* the newest term whose leader the commands have been reviewed for */
    uint64_t refused;    /* the newest term in which the presumed leader denied leading */
    uint64_t moved_ms;   /* when the queued commands last came closer to running or leaving */
} away;

struct group {
    uint32_t first, last;        /* the range of vShards that the group serves */
    uint32_t rows_end;           /* end of the vShards whose rows it stores here, exclusive (groups/split.h) */
    uint32_t narrowed;           /* how many vShards the group has fewer than an original, unsplit group */
    bool splitting;              /* a split is proposed here and not yet applied */
    uint64_t paused_lease_us;    /* the lease during the split, while lease_us is 0 */
    bool mine, listed;           /* listed: in engine.open_groups */
    batch *open;                 /* the batch that collects new writes */
    batch *sealed, *sealed_last; /* closed, waiting to be proposed */
    batch *flying, *flying_last; /* proposed, in log order */
    batch *part;                 /* the batch that carries transactions while they are logged or run */
    uint64_t moved_ms;           /* when the first of the proposed batches became the first */
    uint64_t applied, applied_term;
    uint64_t stamp;      /* timestamp of its newest entry, sealed or applied; the next is higher */
    int64_t now_ms;      /* the time by which its newest applied entry decided expiry */
    uint64_t stopped_at; /* replay: the entry that cannot be applied, 0 = none */
    uint64_t postponed;  /* the last committed entry that waits for room or for its rows, 0 = none */
    char *halted;        /* the error that a halted group's commands get; NULL while it serves */
    char *damaged;       /* its commands' error if a key is damaged; the log continues (groups/rows/damage.h) */
    bool shared;         /* the group has replicas on other nodes; only then are the fields below valid */
    bool leads;          /* this replica leads; reads also need lease_us */
    uint64_t lease_us;
    nd_state_hash hashes[ND_HASH_MARKS];
    uint32_t leader; /* the leader's member id; 0 = unknown */
    uint64_t term;
    away away; /* commands that wait for the leader */
    log_tail tail;
};

static inline uint32_t group_number_of_vshard(const nd_engine *e, uint32_t vshard) { return e->group_numbers[vshard]; }

static inline group *vshard_group(const nd_engine *e, uint32_t vshard)
{
    return &e->groups[group_number_of_vshard(e, vshard)];
}

/* Returns the error for the commands of a group that is damaged here. A follower refers clients to its leader as
 * usual. */
static inline const char *damaged_group_error(const group *g) { return !g->shared || g->leads ? g->damaged : NULL; }

/* Returns the error for the vShard's commands because it is damaged or its group is halted; NULL = they are served. */
static inline const char *halted_vshard_error(const nd_engine *e, uint32_t vshard)
{
    const char *damaged = disk_damage_text(e, vshard);
    if (damaged || !e->halted_n)
        return damaged;
    const group *g = vshard_group(e, vshard);
    return g->halted ? g->halted : damaged_group_error(g);
}

/* Like halted_vshard_error, for a command that may be forwarded to another replica if this one's log has stopped. */
static inline const char *halt_error_unless_forwardable(const group *g, bool travels)
{
    return g->halted && !(g->shared && travels) ? g->halted : damaged_group_error(g);
}

/* Whether the command reads all vShards of a group. Such a write instead runs once per vShard (apply.c). */
static inline bool reads_whole_group(const nd_cmdrow *row)
{
    return (row->flags & (ND_CMD_READ | ND_CMD_GROUP_ALL)) == (ND_CMD_READ | ND_CMD_GROUP_ALL);
}

/* Counts a command of the group, so that operators see which groups are busy. */
static inline void count_group_command(nd_engine *e, uint32_t vshard)
{
    e->m->groups[group_number_of_vshard(e, vshard)].commands++;
    e->vshard_commands[vshard]++;
}

/* Returns the vShard's group if it is replicated, or NULL if this node has the only replica. */
static inline group *replicated_group_of(nd_engine *e, uint32_t vshard)
{
    group *g = vshard_group(e, vshard);
    return __builtin_expect(e->shared_n != 0, 0) && g->shared ? g : NULL;
}
#endif
