/* outbox.h: rules whose target lies in another vShard.
 *
 * A command may change its own vShard only. So it notes which buckets of a series have another value now, in the page "owed" of the
 * vShard. The leader's worker carries what is owed to the target (workers/shard/series_outbox.py), by nd.ts.fill, and deletes the note by
 * nd.ts.paid, unless the buckets have changed again. A note has the value of a single bucket, as it was computed with the last change; those
 * of several are computed when they leave.
 */
#ifndef ND_COMMANDS_SERIES_OUTBOX_H
#define ND_COMMANDS_SERIES_OUTBOX_H
#include "commands/series/rules.h"

#define SERIES_OUTBOX_MAX 256 /* notes of a vShard that are looked at in one go */

/* For rules that are made or ended between MULTI and EXEC, or by scripts. */
#define ERR_RULE_APART "CROSSSLOT a rule needs both series in one slot: name them with the same {tag}"

/* Whether the other end of a rule lies in another vShard than this series. */
bool series_is_far(const series *s, const nd_arg *other);
/* The buckets that begin in [first, last] have changed. */
void series_outbox_add(nd_cmd *c, series *s, const series_rule *r, int64_t first, int64_t last);
/* All that the rule has noted is forgotten. */
void series_outbox_clear(nd_cmd *c, const nd_arg *source, const nd_arg *target);
/* Appends what c's vShard owes, for each rule of its first notes: u16 vShard of the source, u16 of the target, four texts, each behind a u32 length: the two
 * keys, the samples for nd.ts.fill and the notes for nd.ts.paid. Returns how many. */
uint32_t series_outbox(nd_cmd *c);
/* The arguments are those of a rule that may be made. */
bool series_rule_parses(const nd_arg *argv, uint32_t argc);

/* The answer of nd.ts.ends: what a key says of itself and a rule between it and another one. */
#define SERIES_THERE 1
#define SERIES_FILLED 2 /* a third series fills it */
#define SERIES_RULES 4  /* it has rules */
#define SERIES_FULL 8   /* as many as there may be */
#define SERIES_FILLS 16 /* one of them fills the other key */
#define SERIES_TAKES 32 /* the other one fills it */

extern const nd_arg series_outbox_name; /* of the collection, among the pages of its vShard */
#endif
