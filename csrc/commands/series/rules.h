/* rules.h: compaction rules, which turn the buckets of one series into samples of another.
 *
 * A bucket is computed from its samples when a later one begins, before any of them expires, and again when a late
 * sample or TS.DEL changes it. So there is no state to lose. A rule is valid only while both series name each other, so
 * it ends with its target. Targets in other vShards are updated a moment later (outbox.h).
 */
#ifndef ND_COMMANDS_SERIES_RULES_H
#define ND_COMMANDS_SERIES_RULES_H
#include "commands/series/range.h"

/* Call before and after adding a sample at ts. `last` is the previous newest sample. */
void series_rules_on_sample_added(nd_cmd *c, series *s, sample last, int64_t ts, bool added);
/* Whether the rules need no archived samples (cold.h) for adding a sample, or for deleting [from, to]. */
bool series_rules_can_add_without_archive(nd_cmd *c, series *s, sample last, int64_t ts);
bool series_rules_can_delete_without_archive(nd_cmd *c, series *s, sample last, int64_t from, int64_t to);
/* Call after deleting the samples in [from, to]. `last` is the previous newest sample. */
void series_rules_on_range_deleted(nd_cmd *c, series *s, sample last, int64_t from, int64_t to);
/* For LATEST: the sample that the source's open bucket would become, if a rule fills this series and the sample is newer than all
 * others. A source in another vShard cannot be read from here. Its bucket must be in `given`, or the reply is ERR_LATEST_FAR; the
 * client's worker then fetches the buckets and repeats the command with ND.COMING (workers/frontend/handlers/series.py). */
sample series_latest_bucket(nd_cmd *c, series *s, const nd_arg *given);
#define ERR_LATEST_FAR \
    "CROSSSLOT LATEST needs the rule's source in the same slot here: name both series with the same {tag}"
/* nd.ts.coming target: the key of its source, if that is in another vShard. nd.ts.coming source target: the rule's open bucket. */
void series_reply_latest_bucket(nd_cmd *c);
/* Replies with the newest sample, or with LATEST that of the open bucket. Replies with an empty array if there is
 * none. */
void series_reply_last(nd_cmd *c, series *s, const range_options *o);
/* Returns the rule that fills the target, or NULL. */
const series_rule *series_rule_for_target(const series_extra *x, const nd_arg *target);
void series_drop_rule(nd_cmd *c, series *s, const nd_arg *target);
/* Returns the last time that belongs to the bucket. */
int64_t series_bucket_last_time(const series_rule *r, int64_t begin);
series_rule series_start_rule(const nd_cmd *c, series *s, series_rule r); /* returns a new rule with its start */
/* Computes the rule's buckets that begin in [first, last]. Yields one row per non-empty bucket, up to `max`. */
void series_compute_buckets(nd_cmd *c, series *s, const series_rule *r, int64_t first, int64_t last, uint64_t max,
                            range_rows *rows);
/* Like series_load_extra, but omits rules whose target is gone, and a source that has no rule for this series. Series in
 * other vShards are assumed to exist. */
series_extra series_extra_with_valid_rules(nd_cmd *c, series *s);
/* Whether a rule links the series to one in another vShard, which a rename could not update. */
bool series_has_far_rule(nd_cmd *c, const nd_arg *key);
/* Updates the targets and the source of a series that was renamed. */
void series_on_rename(nd_cmd *c, const nd_arg *from, const nd_arg *to);
/* Removes the rules from a copied series. It keeps its labels. */
void series_on_copy(nd_cmd *c, const nd_arg *to);
/* Whether the key is a series that has rules, or that a rule fills. Such a series cannot be written back from a workspace. */
bool series_has_rules(nd_store *store, uint32_t vshard, const nd_arg *key, int64_t now_ms);
#define ERR_RULES_STAY "CROSSSLOT a series with rules keeps them only beside keys of its slot: use the same {tag}"
/* Calls fn for each key that changes when this series' samples do. */
void series_for_each_rule_target(nd_store *store, uint32_t vshard, const nd_arg *key, int64_t now_ms,
                                 void (*fn)(void *ctx, const nd_arg *key), void *ctx);
#endif
