/* group.h: what a worker knows of each of its groups: who leads it, how far it is, and what waits for it.
 *
 * The files in groups/ apply entries to it, and keep the end of its log.
 */
#ifndef ND_GROUP_H
#define ND_GROUP_H
#include "engine/engine.h"

/* cffi:begin */
#define ND_HASH_EVERY 1024
#define ND_HASH_MARKS 8
typedef struct nd_state_hash {
    uint64_t index, hash;
} nd_state_hash;
/* cffi:end */

typedef struct log_tail_entry log_tail_entry;
typedef struct forward_cmd forward_cmd;

typedef struct log_tail {
    log_tail_entry *v; /* ring of cap entries, a power of two */
    uint32_t cap, head, n;
    uint64_t first; /* index of the oldest */
} log_tail;

typedef struct away { /* commands of one group, oldest first */
    forward_cmd *first, *last;
    forward_cmd *unsent;   /* before it all are with the leader; NULL = all are */
    forward_cmd *returned; /* up to it they are from batches that the log returned, which were here first */
    uint32_t sent;         /* how many are with the leader */
    uint32_t member;       /* the member they were sent to: `leader`, or one that passes them on to it */
    uint32_t leader;       /* when they were */
    uint64_t term;         /* in which */
    bool guests;           /* some came from other nodes: they wait until this one may do them, or were passed on */
    bool declined;    /* the log takes nothing now, though the group is led here: not to be offered at once again */
    uint64_t refused; /* the newest term in which the leader said that it is none */
} away;

struct group {
    uint32_t first, last;        /* vShards whose commands it takes */
    uint32_t rows_end;           /* behind the vShards whose rows it has here (groups/split.h) */
    uint32_t narrowed;           /* by how many vShards it is smaller than the groups of a new data directory */
    bool splitting;              /* a split is proposed here and not yet applied */
    uint64_t paused_lease_us;    /* the lease meanwhile; lease_us is 0 */
    bool mine, listed;           /* listed: in engine.open_groups */
    batch *open;                 /* gathers */
    batch *sealed, *sealed_last; /* closed, waiting to be proposed */
    batch *flying, *flying_last; /* proposed, in log order */
    batch *part;                 /* while transactions are put into the log, or run: the one that carries theirs */
    uint64_t applied, applied_term;
    uint64_t stamp;      /* of its newest entry, sealed or applied: the next one's is higher */
    int64_t now_ms;      /* by which its newest applied entry judged expiry */
    uint64_t stopped_at; /* replay: the entry that cannot be applied, 0 = none */
    char *halted;        /* the error that its commands get; NULL = it serves */
    char *damaged;       /* the same because a key is damaged; its log goes on (groups/damage.h) */
    bool shared;         /* it has members elsewhere; only then do the fields below say something */
    bool leads;          /* it takes commands; reads as long as lease_us lasts */
    uint64_t lease_us;
    nd_state_hash hashes[ND_HASH_MARKS];
    uint32_t leader; /* the member that takes commands; 0 = nobody is known */
    uint64_t term;
    away away; /* commands for it that wait for who leads it */
    log_tail tail;
};

static inline uint32_t group_number(const nd_engine *e, uint32_t vshard) { return e->group_numbers[vshard]; }

static inline group *vshard_group(const nd_engine *e, uint32_t vshard) { return &e->groups[group_number(e, vshard)]; }

/* Returns the error for the commands of a group that is damaged here. A follower refers clients to its leader as ever. */
static inline const char *damaged_text(const group *g) { return !g->shared || g->leads ? g->damaged : NULL; }

/* Returns the error for the vShard's commands because its group is halted; NULL = they are served. */
static inline const char *halted_text(const nd_engine *e, uint32_t vshard)
{
    if (!e->halted_n)
        return NULL;
    const group *g = vshard_group(e, vshard);
    return g->halted ? g->halted : damaged_text(g);
}

/* The same for a command that may travel to another replica if this one's log has stopped. */
static inline const char *refusal_text(const group *g, bool travels)
{
    return g->halted && !(g->shared && travels) ? g->halted : damaged_text(g);
}

/* A read of every vShard of one group; a write of them is run once for each (apply.c). */
static inline bool reads_group(const nd_cmdrow *row)
{
    return (row->flags & (ND_CMD_READ | ND_CMD_GROUP_ALL)) == (ND_CMD_READ | ND_CMD_GROUP_ALL);
}

/* Counts a command of the group, so that operators see which groups are busy. */
static inline void count_command(nd_engine *e, uint32_t vshard)
{
    e->m->groups[group_number(e, vshard)].commands++;
    e->vshard_commands[vshard]++;
}

/* The group of a key, if its commands depend on who leads it; NULL: this node is alone with it. */
static inline group *shared_group(nd_engine *e, uint32_t vshard)
{
    group *g = vshard_group(e, vshard);
    return __builtin_expect(e->shared_n != 0, 0) && g->shared ? g : NULL;
}
#endif
