/* refs.h: what becomes of consumer groups' references when entries are deleted: KEEPREF, DELREF, ACKED of XDELEX,
 * XACKDEL, XTRIM, XADD. */
#ifndef ND_COMMANDS_STREAM_REFS_H
#define ND_COMMANDS_STREAM_REFS_H
#include "commands/stream/group.h"

typedef enum stream_refs_rule {
    REFS_NONE, /* not given: acts as KEEPREF */
    REFS_KEEP, /* deleted entries stay pending */
    REFS_DROP, /* deleted entries are no longer pending */
    REFS_ACKED /* entries stay until every group has read and acknowledged them */
} stream_refs_rule;

/* Parses KEEPREF, DELREF or ACKED. Returns REFS_NONE for any other word. */
stream_refs_rule stream_refs_parse_rule(const nd_arg *word);

typedef struct stream_refs {
    stream_refs_rule rule;
    uint64_t n;
    group_state *groups; /* freed by stream_refs_end */
} stream_refs;

void stream_refs_begin(stream *s, stream_refs *r, stream_refs_rule rule);
void stream_refs_end(stream_refs *r);
/* Returns false if the entry must stay. Otherwise drops references as the rule says; the caller deletes the entry. */
bool stream_refs_prepare_entry_delete(stream *s, const stream_refs *r, stream_id id);

typedef struct stream_run { /* consecutive entries; `from` counts from the stream's first entry */
    uint64_t from, n;
} stream_run;

/* Finds up to `most` of the first `looks` entries that every group was given and has acknowledged, in one pass over the entries and
 * the groups' pending entries. Returns the number of runs; the caller frees *runs. */
uint64_t stream_refs_find_acked(stream *s, const stream_refs *r, uint64_t looks, uint64_t most, stream_run **runs);
#endif
