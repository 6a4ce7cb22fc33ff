/* rules.h: rules, by which the buckets of one series become samples of another one.
 *
 * A bucket is computed from the samples of its time when a later one begins, before any of them is too old, and again when a late sample or TS.DEL changes it: so there is no
 * state that could be lost. A rule ends with its target: what both series say of each other decides. Targets in other vShards hear of a
 * bucket a moment later (outbox.h).
 */
#ifndef ND_COMMANDS_SERIES_RULES_H
#define ND_COMMANDS_SERIES_RULES_H
#include "commands/series/range.h"

/* Before a sample of this time is added, and after; `last` is the newest one before. */
void series_sample_added(nd_cmd *c, series *s, sample last, int64_t ts, bool added);
/* Before one is added, or those of [from, to] are deleted: whether all that the rules look at for it is in the store (cold.h). */
bool series_rules_warm(nd_cmd *c, series *s, sample last, int64_t ts);
bool series_rules_warm_range(nd_cmd *c, series *s, sample last, int64_t from, int64_t to);
/* After the samples of [from, to] were deleted; `last` was the newest one before. */
void series_range_deleted(nd_cmd *c, series *s, sample last, int64_t from, int64_t to);
/* For LATEST: the sample that the source's open bucket would become, if a rule fills this series and the sample is newer than all
 * others. A source in another vShard cannot be read from here. Its bucket must be in `given`, or the reply is ERR_LATEST_FAR; the
 * client's worker then fetches the buckets and repeats the command with ND.COMING (workers/frontend/handlers/series.py). */
sample series_coming(nd_cmd *c, series *s, const nd_arg *given);
#define ERR_LATEST_FAR \
    "CROSSSLOT LATEST needs the rule's source in the same slot here: name both series with the same {tag}"
/* nd.ts.coming target: the key of its source, if that is in another vShard. nd.ts.coming source target: the rule's open bucket. */
void series_reply_coming(nd_cmd *c);
/* Replies with the newest sample, or with LATEST that of the open bucket. An empty array: there is none. */
void series_reply_last(nd_cmd *c, series *s, const range_options *o);
/* The rule that fills the target, or NULL. */
const series_rule *series_rule_for(const series_extra *x, const nd_arg *target);
void series_drop_rule(nd_cmd *c, series *s, const nd_arg *target);
/* The last time that belongs to the bucket. */
int64_t series_bucket_last(const series_rule *r, int64_t begin);
/* The rule's values of the buckets that begin in [first, last]: a row for each that has samples, `max` at most. */
void series_buckets(nd_cmd *c, series *s, const series_rule *r, int64_t first, int64_t last, uint64_t max,
                    range_rows *rows);
/* Without the rules whose target is gone, and without a source that has no rule for this series. Series in other vShards count as there. */
series_extra series_extra_living(nd_cmd *c, series *s);
/* The series has another key now: those that its rules fill, and the one that fills it, hear of that. */
void series_renamed(nd_cmd *c, const nd_arg *from, const nd_arg *to);
/* A copy of a series has labels, but no rules. */
void series_copied(nd_cmd *c, const nd_arg *to);
/* Whether the key is a series that has rules, or that a rule fills. Such a series cannot be written back from a workspace. */
bool series_has_rules(nd_store *store, uint32_t vshard, const nd_arg *key, int64_t now_ms);
#define ERR_RULES_STAY "CROSSSLOT a series with rules keeps them only beside keys of its slot: use the same {tag}"
/* Calls fn for each key that a change of this one's samples changes with it. */
void series_targets(nd_store *store, uint32_t vshard, const nd_arg *key, int64_t now_ms,
                    void (*fn)(void *ctx, const nd_arg *key), void *ctx);
#endif
