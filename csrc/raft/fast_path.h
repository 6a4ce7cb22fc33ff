/* fast_path.h: steady-state Raft replication, for all groups of a turn in a few calls.
 *
 * Python's Raft (nodedb_node/raft) is in charge. While a group's followers keep up and nothing unusual happens, it
 * hands the group to this code (`held`), which assigns indexes, sends appends, acknowledges and commits. Anything else
 * is left to the caller, which first takes the group back (nodedb_node/multiraft/fast_path.py) and continues from
 * exactly this state. Every rule here is also in Python. Elections, configurations, conflicts and lost messages are
 * handled only there.
 *
 * Pure: it sees the sizes of entries, never their bytes. A turn is a set of entries that become durable together; the
 * caller numbers the turns.
 */
#ifndef ND_FAST_PATH_H
#define ND_FAST_PATH_H
#include "base/nd.h"
#include "wal/wal.h"

/* cffi:begin */
#define ND_FAST_PATH_MEMBERS 8  /* most members besides the local one */
#define ND_FAST_PATH_FLIGHTS 16 /* most appends in flight to one member */
#define ND_FAST_PATH_TURNS 16   /* most turns with entries of one group that are not yet durable */

#define ND_FAST_PATH_APPEND 1
#define ND_FAST_PATH_ANSWER 2

/* An append of entries prev + 1 .. last, all of the leader's term, or the reply that the follower's log durably matches
 * up to last. These bytes are also what members send each other (groups/raft_bundle.h). */
typedef struct nd_fast_path_msg {
    uint32_t group;
    uint32_t kind;
    uint32_t peer; /* the receiver or, in an incoming message, the authenticated sender */
    uint32_t entries;
    uint64_t sender_replica, receiver_replica;
    uint64_t term, request;
    uint64_t prev, last;
    uint64_t commit, acked; /* appends only: see AppendEntries in nodedb_node/raft/messages.py */
} nd_fast_path_msg;

typedef struct nd_fast_path_limits {
    uint64_t batch_bytes, flight_bytes, uncommitted_bytes; /* at least one entry passes, however large */
    uint64_t flights;   /* appends in flight to one member, up to ND_FAST_PATH_FLIGHTS */
    uint64_t answer_us; /* without an answer for so long an append is overdue */
    uint64_t news_us;   /* delay before a commit index is sent on its own, if no append carries it */
} nd_fast_path_limits;

typedef struct nd_fast_path_flight {
    uint64_t request, bytes, sent_us;
} nd_fast_path_flight;

/* A member, as the leader knows it: see nodedb_node/raft/progress.py. */
typedef struct nd_fast_path_member {
    uint32_t node;
    uint32_t reachable;
    uint32_t votes; /* 0 for a learner, which does not count toward a majority */
    uint64_t replica;
    uint64_t match, acked, next, commit_sent;
    uint64_t request, request_floor;
    uint64_t contact_us, moved_us;
    uint64_t flight_bytes;
    uint32_t flights_n;
    nd_fast_path_flight flights[ND_FAST_PATH_FLIGHTS]; /* the oldest first */
} nd_fast_path_member;

/* Entries up to `last` become durable with `turn`. `request` is the newest append to acknowledge then, or 0. */
typedef struct nd_fast_path_turn {
    uint64_t turn, last, request;
} nd_fast_path_turn;

typedef struct nd_fast_path_state {
    uint64_t changes; /* incremented by every change of the state */
    uint32_t group;
    uint32_t leads;
    uint32_t leader; /* the leader's node, if this replica follows */
    uint32_t members_n;
    uint64_t term, replica, leader_replica;
    uint64_t last, durable, commit, delivered;
    uint64_t owed;    /* request to be answered now, 0 = none */
    uint64_t news_us; /* deadline for sending the commit index; 0 = all members have it */
    uint32_t turns_n;
    nd_fast_path_turn turns[ND_FAST_PATH_TURNS];
    nd_fast_path_member members[ND_FAST_PATH_MEMBERS]; /* only at a leader */
} nd_fast_path_state;

typedef struct nd_fast_path nd_fast_path;

nd_fast_path *nd_fast_path_new(const nd_fast_path_limits *limits); /* NULL: no memory */
void nd_fast_path_free(nd_fast_path *s);
/* Hands a group to the fast path. `sizes` are those of the entries commit + 1 .. last. */
void nd_fast_path_adopt_group(nd_fast_path *s, const nd_fast_path_state *state, const uint32_t *sizes);
/* Returns the group's state, valid until the next call, or NULL if the fast path does not hold it. */
const nd_fast_path_state *nd_fast_path_get_state(const nd_fast_path *s, uint32_t group);
/* Returns the sizes of the entries from `first` on, which must not have been forgotten. */
const uint32_t *nd_fast_path_entry_sizes(const nd_fast_path *s, uint32_t group, uint64_t first);
/* Discards the sizes of the entries up to index. */
void nd_fast_path_drop_entry_sizes(nd_fast_path *s, uint32_t group, uint64_t index);
void nd_fast_path_release(nd_fast_path *s, uint32_t group);

void nd_fast_path_hurry_commit_notices(nd_fast_path *s); /* makes the delayed commit indexes due at once */
bool nd_fast_path_has_work(const nd_fast_path *s);       /* whether commits or messages may be pending */

/* Whether this replica leads the group, and can accept this many more bytes in this turn. */
bool nd_fast_path_can_propose_bytes(const nd_fast_path *s, uint32_t group, uint64_t bytes, uint64_t turn);
/* Assigns term and index to the records of groups led here. Stores the positions of the other records in `left`, and
 * returns their number. */
uint32_t nd_fast_path_propose(nd_fast_path *s, nd_wal_rec *recs, uint32_t n, uint64_t turn, uint32_t *left);
/* Handles a member's message. Returns false if Python's Raft must handle it. `sizes` are those of an append's entries,
 * which become durable with `turn`. */
bool nd_fast_path_handle_message(nd_fast_path *s, const nd_fast_path_msg *msg, const uint32_t *sizes, uint64_t turn,
                                 uint64_t now_us);
void nd_fast_path_mark_durable(nd_fast_path *s, uint64_t turn); /* marks all turns up to this one durable */
/* Lists the newly committed and durable entries, at most one range per group, and counts them as applied. `out` needs
 * room for ND_GROUPS_MAX. */
uint32_t nd_fast_path_take_committed_ranges(nd_fast_path *s, nd_commit *out);
/* Gets the messages due for peer; the first *answers are replies. Returns their total. If that is cap, call again. */
uint32_t nd_fast_path_next_messages(nd_fast_path *s, uint32_t peer, uint64_t now_us, nd_fast_path_msg *out,
                                    uint32_t cap, uint32_t *answers);
void nd_fast_path_on_messages_sent(nd_fast_path *s,
                                   uint64_t now_us);        /* call after draining the messages of all peers */
uint64_t nd_fast_path_next_deadline(const nd_fast_path *s); /* when tick has something to do; UINT64_MAX = never */
/* Lists the groups with a timed-out append, which the caller must take back. Returns at most ND_GROUPS_MAX. */
uint32_t nd_fast_path_tick(nd_fast_path *s, uint64_t now_us, uint32_t *groups);
/* cffi:end */
#endif
