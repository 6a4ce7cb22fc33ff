/* refs.h: what becomes of consumer groups' references when entries go: KEEPREF, DELREF, ACKED of XDELEX, XACKDEL, XTRIM, XADD. */
#ifndef ND_COMMANDS_STREAM_REFS_H
#define ND_COMMANDS_STREAM_REFS_H
#include "commands/stream/group.h"

typedef enum stream_refs_rule {
    REFS_NONE, /* not said: as KEEPREF */
    REFS_KEEP, /* groups go on to owe entries that have gone */
    REFS_DROP, /* they do not */
    REFS_ACKED /* entries stay until every group was given them and owes them no more */
} stream_refs_rule;

/* The rule that a word names; REFS_NONE: it names none. */
stream_refs_rule stream_refs_word(const nd_arg *word);

typedef struct stream_refs {
    stream_refs_rule rule;
    uint64_t n;
    group_state *groups; /* freed by stream_refs_end */
} stream_refs;

void stream_refs_begin(stream *s, stream_refs *r, stream_refs_rule rule);
void stream_refs_end(stream_refs *r);
/* False: the entry has to stay. Else what the rule takes away has gone, and the caller deletes the entry. */
bool stream_refs_release(stream *s, const stream_refs *r, stream_id id);

typedef struct stream_run { /* of consecutive entries; `from` counts from the stream's first entry */
    uint64_t from, n;
} stream_run;

/* Finds up to `most` of the first `looks` entries that every group was given and has acknowledged, in one pass over the entries and
 * the groups' pending entries. Returns the number of runs; the caller frees *runs. */
uint64_t stream_refs_find_acked(stream *s, const stream_refs *r, uint64_t looks, uint64_t most, stream_run **runs);
#endif
