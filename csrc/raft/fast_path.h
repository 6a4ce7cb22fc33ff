/* fast_path.h: the usual work of replicated groups, for all groups of a turn in a few calls.
 *
 * Python's Raft (nodedb_node/raft) decides. While a group's members follow and nothing unusual is under way it lets this run the
 * group (`held`): give entries their places, send them, answer, count, commit. Whatever does not fit is left to the caller, who
 * takes the group back first (nodedb_node/multiraft/fast_path.py) and goes on from exactly this state. So no rule stands here that
 * does not stand there too, and none for elections, configurations, conflicts or lost messages stands here at all.
 *
 * Pure: numbers in, numbers out. Entries have sizes, never bytes. A turn is what becomes durable at once; the caller numbers them.
 */
#ifndef ND_FAST_PATH_H
#define ND_FAST_PATH_H
#include "base/nd.h"
#include "wal/wal.h"

/* cffi:begin */
#define ND_FAST_PATH_MEMBERS 8  /* beside the one here */
#define ND_FAST_PATH_FLIGHTS 16 /* appends on their way to a member */
#define ND_FAST_PATH_TURNS 16   /* with entries of one group, not durable yet */

#define ND_FAST_PATH_APPEND 1
#define ND_FAST_PATH_ANSWER 2

/* An append of entries prev + 1 .. last, all of the leader's term, or the answer that the log agrees up to last, durably. These bytes
 * are also what members send each other (groups/raft_bundle.h). */
typedef struct nd_fast_path_msg {
    uint32_t group;
    uint32_t kind;
    uint32_t peer; /* receiver; of what came in: sender, as the lane has proved */
    uint32_t entries;
    uint64_t sender_replica, receiver_replica;
    uint64_t term, request;
    uint64_t prev, last;
    uint64_t commit, acked; /* of an append: see AppendEntries in nodedb_node/raft/messages.py */
} nd_fast_path_msg;

typedef struct nd_fast_path_limits {
    uint64_t batch_bytes, flight_bytes, uncommitted_bytes; /* at least one entry passes, however large */
    uint64_t flights;                                      /* to one member, up to ND_FAST_PATH_FLIGHTS */
    uint64_t answer_us;                                    /* without an answer for so long an append counts as lost */
    uint64_t news_us; /* so late a member hears of a commit, if no entry follows that tells it */
} nd_fast_path_limits;

typedef struct nd_fast_path_flight {
    uint64_t request, bytes, sent_us;
} nd_fast_path_flight;

/* A member, as the leader knows it: see nodedb_node/raft/progress.py. */
typedef struct nd_fast_path_member {
    uint32_t node;
    uint32_t reachable;
    uint32_t votes; /* 0: a learner, which follows and counts for nothing */
    uint64_t replica;
    uint64_t match, acked, next, commit_sent;
    uint64_t request, request_floor;
    uint64_t contact_us, moved_us;
    uint64_t flight_bytes;
    uint32_t flights_n;
    nd_fast_path_flight flights[ND_FAST_PATH_FLIGHTS]; /* the oldest first */
} nd_fast_path_member;

/* Entries up to last are durable with turn; request: the newest append that is answered then, 0 = none. */
typedef struct nd_fast_path_turn {
    uint64_t turn, last, request;
} nd_fast_path_turn;

typedef struct nd_fast_path_state {
    uint64_t changes; /* rises with everything that happens to the group */
    uint32_t group;
    uint32_t leads;
    uint32_t leader; /* node, if it is another */
    uint32_t members_n;
    uint64_t term, replica, leader_replica;
    uint64_t last, durable, commit, delivered;
    uint64_t owed;    /* request to be answered now, 0 = none */
    uint64_t news_us; /* when members are to hear of the commit at the latest, 0 = they know */
    uint32_t turns_n;
    nd_fast_path_turn turns[ND_FAST_PATH_TURNS];
    nd_fast_path_member members[ND_FAST_PATH_MEMBERS]; /* of a leader */
} nd_fast_path_state;

typedef struct nd_fast_path nd_fast_path;

nd_fast_path *nd_fast_path_new(const nd_fast_path_limits *limits); /* NULL: no memory */
void nd_fast_path_free(nd_fast_path *s);
/* From now on the group is held here. sizes: of the entries commit + 1 .. last. */
void nd_fast_path_hold(nd_fast_path *s, const nd_fast_path_state *state, const uint32_t *sizes);
/* The state as it is; NULL: the group is not held. Good until the next call. */
const nd_fast_path_state *nd_fast_path_look(const nd_fast_path *s, uint32_t group);
/* Sizes of the entries from first on, which are above those that were forgotten. */
const uint32_t *nd_fast_path_sizes(const nd_fast_path *s, uint32_t group, uint64_t first);
void nd_fast_path_forget(nd_fast_path *s, uint32_t group,
                         uint64_t index); /* nobody asks for sizes up to index any more */
void nd_fast_path_release(nd_fast_path *s, uint32_t group);

bool nd_fast_path_busy(const nd_fast_path *s); /* there may be commits, or something to tell */

/* Whether the group is led here and takes so many more bytes in this turn. */
bool nd_fast_path_has_room(const nd_fast_path *s, uint32_t group, uint64_t bytes, uint64_t turn);
/* Entries of clients: those of groups led here get term and index. left: numbers of the other records; returns how many. */
uint32_t nd_fast_path_propose(nd_fast_path *s, nd_wal_rec *recs, uint32_t n, uint64_t turn, uint32_t *left);
/* A message of a member's. false: it is not for here, the caller's Raft is to look at it. sizes: of an append's entries, which are
 * durable with the turn. */
bool nd_fast_path_take(nd_fast_path *s, const nd_fast_path_msg *msg, const uint32_t *sizes, uint64_t turn,
                       uint64_t now_us);
void nd_fast_path_durable(nd_fast_path *s, uint64_t turn); /* this turn and all before it */
/* The entries that became committed and durable, a row for each group at most; they count as applied. out: room for
 * ND_GROUPS_MAX. */
uint32_t nd_fast_path_commits(nd_fast_path *s, nd_commit *out);
/* The messages for peer now: answers first, *answers of them. Returns how many in all; cap: ask again. */
uint32_t nd_fast_path_next(nd_fast_path *s, uint32_t peer, uint64_t now_us, nd_fast_path_msg *out, uint32_t cap,
                           uint32_t *answers);
void nd_fast_path_told(nd_fast_path *s, uint64_t now_us); /* next was asked for all peers, until it had no more */
uint64_t nd_fast_path_due(const nd_fast_path *s);         /* when tick has something to do; UINT64_MAX = never */
/* Groups with an append that nobody answered, for the caller to take back: how many, of at most ND_GROUPS_MAX. */
uint32_t nd_fast_path_tick(nd_fast_path *s, uint64_t now_us, uint32_t *groups);
/* cffi:end */
#endif
