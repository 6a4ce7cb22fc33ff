/* outbox.h: pending updates for compaction rules whose target is in another vShard.
 *
 * A command may change only its own vShard. So it records the changed buckets as a note in the vShard's outbox, the
 * page "owed". The leader's worker delivers them to the target with nd.ts.fill (workers/shard/series_outbox.py). It
 * then deletes the note with nd.ts.paid, unless the buckets have changed again. A note for one bucket holds the value
 * from its last change. Values for a range of buckets are computed when they are sent.
 */
#ifndef ND_COMMANDS_SERIES_OUTBOX_H
#define ND_COMMANDS_SERIES_OUTBOX_H
#include "commands/series/rules.h"

#define SERIES_OUTBOX_MAX 256 /* notes of a vShard that are read at a time */

/* The error for a rule that is created or deleted inside MULTI or a script. */
#define ERR_RULE_APART "CROSSSLOT a rule needs both series in one slot: name them with the same {tag}"

/* Whether the other end of a rule lies in another vShard than this series. */
bool series_in_other_vshard(const series *s, const nd_arg *other);
/* Records that the buckets beginning in [first, last] have changed. */
void series_outbox_add(nd_cmd *c, series *s, const series_rule *r, int64_t first, int64_t last);
/* Deletes all pending updates of the rule. */
void series_outbox_clear(nd_cmd *c, const nd_arg *source, const nd_arg *target);
/* Appends the first pending updates of c's vShard, one item per rule: u16 source vShard, u16 target vShard, and four
 * strings with u32 lengths: the two keys, the samples for nd.ts.fill and the notes for nd.ts.paid. Returns the number
 * of items. */
uint32_t series_outbox_collect(nd_cmd *c);
/* Whether the arguments of TS.CREATERULE are valid. */
bool series_rule_args_are_valid(const nd_arg *argv, uint32_t argc);

/* Bits in the reply of nd.ts.ends, which describes a key and its rules with another key. */
#define SERIES_THERE 1
#define SERIES_FILLED 2 /* the key is the target of a third series */
#define SERIES_RULES 4  /* the key has rules */
#define SERIES_FULL 8   /* the key has the maximum number of rules */
#define SERIES_FILLS 16 /* the key is the other key's source */
#define SERIES_TAKES 32 /* the key is the other key's target */

extern const nd_arg series_outbox_name; /* the outbox's name among the pages of its vShard */
#endif
