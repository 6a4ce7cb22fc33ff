/* group.h: a stream's consumer groups and their pending entries. stream.h has the layout.
 *
 * Keys identify groups and consumers by number. So the pending entries of each form a contiguous run, whose length is
 * their count.
 */
#ifndef ND_COMMANDS_STREAM_GROUP_H
#define ND_COMMANDS_STREAM_GROUP_H
#include "commands/old_entries.h"
#include "commands/stream/stream.h"

#define STREAM_NAME_BYTES_MAX 4096 /* longest name of a group or consumer */
#define STREAM_READ_UNKNOWN (-1)

typedef struct group_state {
    stream_id last; /* the last delivered id */
    int64_t read; /* entries that were delivered or passed over since the stream's first one; or STREAM_READ_UNKNOWN */
    uint32_t number, zero;
} group_state;

#define CONSUMER_NEVER_ACTIVE (-1)

typedef struct consumer_state {
    int64_t seen_ms; /* time of the consumer's last attempt to read or claim */
    uint32_t number, zero;
    int64_t active_ms; /* when the consumer last got a pending entry; stored only if it differs from seen_ms */
} consumer_state;

typedef struct __attribute__((packed)) pending_state {
    int64_t delivered_ms; /* delivery time; for a released entry, its position among the released */
    uint32_t consumer;    /* the owner's number, or 0 if the entry was released */
    uint64_t times;       /* delivery count; the upper half is stored only if it is not 0 */
} pending_state;

/* Returns the highest delivery count that a write of this apply level stores. */
static inline uint64_t pending_delivery_count_max(uint32_t level)
{
    return old_entry_predates_stream_claims(level) ? UINT32_MAX : INT64_MAX;
}

/* Returns the delivery time that clients see. */
static inline int64_t pending_delivery_time(const pending_state *p) { return p->consumer ? p->delivered_ms : 0; }

/* Returns the milliseconds since since_ms, which may be any value after a RESTORE. */
static inline int64_t stream_idle_ms(const nd_cmd *c, int64_t since_ms)
{
    return since_ms <= 0 ? c->now_ms : since_ms < c->now_ms ? c->now_ms - since_ms : 0;
}

/* Returns false if the stream has no such group. */
bool group_find(stream *s, const nd_arg *name, group_state *g);
/* Finds the group that argv[2] names, or replies NOGROUP. */
void group_find_or_reply(nd_cmd *c, stream *s, group_state *g);
void group_put(stream *s, const nd_arg *name, const group_state *g);
/* Creates a group, and sets g->number. */
void group_create(stream *s, const nd_arg *name, group_state *g);
void group_drop(stream *s, const nd_arg *name, const group_state *g);
/* These walk over all groups by name, or over a group's consumers. group_decode and consumer_decode decode an element. */
uint64_t groups_walk(stream *s, nd_walker *w); /* returns their number */
group_state group_decode(const nd_elem *e, nd_arg *name);
uint64_t consumers_walk(stream *s, uint32_t group, nd_walker *w);
consumer_state consumer_decode(const nd_elem *e, nd_arg *name);
uint64_t group_pending_count(stream *s, uint32_t group);
/* Replies with an error if a group's or consumer's name is too long. */
void group_check_name(nd_cmd *c, const nd_arg *name);

bool consumer_find(stream *s, uint32_t group, const nd_arg *name, consumer_state *out);
/* Stores both times of the consumer, and creates it if there is none. */
consumer_state consumer_put(stream *s, uint32_t group, const nd_arg *name, int64_t seen_ms, int64_t active_ms);
/* Marks the consumer as seen now, and as active if it gets a pending entry. Creates it if there is none. */
consumer_state consumer_touch(const nd_cmd *c, stream *s, uint32_t group, const nd_arg *name, bool active);
/* Marks the consumer as seen after an attempt that got nothing. The time is stored at most once a second, so that most
 * polls need no log entry. */
void consumer_record_empty_poll(const nd_cmd *c, stream *s, uint32_t group, const nd_arg *name);
/* Deletes a consumer, and returns how many pending entries it had. */
uint64_t consumer_drop(stream *s, uint32_t group, const nd_arg *name, const consumer_state *who);
uint64_t consumer_pending_count(stream *s, uint32_t group, uint32_t consumer);
nd_arg consumer_name(stream *s, uint32_t group, uint32_t consumer,
                     nd_place *p); /* valid until the next call on the store */

bool pending_find(stream *s, uint32_t group, stream_id id, pending_state *out);
/* Sets the entry's pending state, taking it from any previous consumer. */
void pending_assign(stream *s, uint32_t group, stream_id id, const pending_state *now);
void pending_drop(stream *s, uint32_t group, stream_id id, const pending_state *was);
/* Makes the entry pending without an owner, after those that were released before. */
void pending_clear_owner(stream *s, uint32_t group, stream_id id, uint64_t times);
/* Decodes the value of a PENDING element. */
pending_state pending_decode(const nd_elem *e);

/* Gives all groups their IDLE elements, unless they have them. */
void idle_index_build(stream *s);
/* Walks over the group's released entries in the order of their release; returns how many there are. */
uint64_t released_entries_walk(stream *s, uint32_t group, nd_walker *w);
/* Walks over the released entries, and then over the entries that were delivered at or before `until_ms`, the oldest
 * first. Needs the index. */
void claimable_walk(stream *s, uint32_t group, int64_t until_ms, nd_walker *w);

/* Returns the rank of the first pending entry at or after the id, of the group or of one consumer (not 0). */
uint64_t pending_rank_from(stream *s, uint32_t group, uint32_t consumer, stream_id from);
uint64_t pending_end_rank(stream *s, uint32_t group, uint32_t consumer);
/* Returns the entry id in the key of a PENDING, OWED or IDLE element. */
stream_id pending_id(const nd_elem *e);

/* Returns how many entries were ever added up to the id, or STREAM_READ_UNKNOWN if deletions make that uncertain. */
int64_t stream_entries_added_up_to(stream *s, stream_id id);
/* Whether XDEL has left a gap among the entries from this id on. */
bool stream_has_deletions_from(stream *s, stream_id from);

/* Returns the number of entries not yet delivered to the group, or UINT64_MAX if the stream or group is missing, so
 * that readers get their error. */
uint64_t stream_undelivered_count(nd_store *store, uint32_t vshard, const nd_arg *key, const nd_arg *group,
                                  int64_t now_ms, int *fatal);
#endif
