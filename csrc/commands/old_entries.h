/* old_entries.h: where a write of an old release did something else than today's.
 *
 * Logs, backups and archives keep such entries, and each must have the effect that it had then. So each predicate takes
 * the apply level of the entry, c->level, and says whether the old rule holds. New entries never have such a level.
 * A read has level 0, and takes the old rule unless its predicate says otherwise.
 */
#ifndef ND_COMMANDS_OLD_ENTRIES_H
#define ND_COMMANDS_OLD_ENTRIES_H
#include "base/levels.h"
#include "base/nd.h"

/* ---- all types ---- */

/* A write misreads the elements that follow one of more than 64 KiB (store/coll.c). */
static inline bool old_entry_cuts_offsets(uint32_t level) { return level != 0 && level < ND_LEVEL_LONG_OFFSETS; }
/* A write does not check a collection's counts (groups/rows/damage.h). */
static inline bool old_entry_trusts_counts(uint32_t level) { return level < ND_LEVEL_REPAIRS; }
/* ONCE keeps one shape of a reply whose shape depends on the protocol. */
static inline bool old_entry_keeps_one_shape(uint32_t level) { return level < ND_LEVEL_KEPT_SHAPES; }
/* FLUSHDB also drops the replies that ONCE keeps, which may belong to any database. */
static inline bool old_entry_flushes_replies(uint32_t level) { return level < ND_LEVEL_FLUSHDB_KEEPS_REPLIES; }

/* ---- streams ---- */

/* A trim with ACKED removes entries one by one, a group's counter ignores trims, and XGROUP SETID refuses "-" and "+". */
static inline bool old_entry_predates_stream_trims(uint32_t level) { return level < ND_LEVEL_STREAM_TRIMS; }
/* An attempt that gets nothing leaves its consumer alone, consumers have no active time of their own, delivery counts have
 * 32 bits, ENTRIESREAD has no limit, and every pending entry has an owner. */
static inline bool old_entry_predates_stream_claims(uint32_t level) { return level < ND_LEVEL_STREAM_CLAIMS; }

/* ---- time series ---- */

/* The label index leaves out series without labels (series/index.h). */
static inline bool old_entry_skips_unlabelled(uint32_t level) { return level < ND_LEVEL_UNLABELLED; }
/* Retention cuts through the buckets of rules, and IGNORE overrides ON_DUPLICATE (series/series.h). */
static inline bool old_entry_cuts_buckets(uint32_t level) { return level != 0 && level < ND_LEVEL_WHOLE_BUCKETS; }
/* The series of remote write are like others (series/prometheus.h), and a computed NaN has the processor's sign. */
static inline bool old_entry_predates_prometheus(uint32_t level) { return level < ND_LEVEL_PROMETHEUS; }
/* A new rule includes the samples that its first bucket already has. */
static inline bool old_entry_aggregates_earlier_samples(uint32_t level) { return level < ND_LEVEL_RULE_STARTS; }

/* ---- JSON ---- */

/* Filters compare arrays and objects by their bytes, and accept unsupported patterns. */
static inline bool old_entry_has_loose_filters(uint32_t level) { return level != 0 && level < ND_LEVEL_JSON_FILTERS; }

/* ---- RESTORE ---- */

static inline bool old_entry_refuses_unowned(uint32_t level) { return level != 0 && level < ND_LEVEL_UNOWNED_IN_DUMPS; }
static inline bool old_entry_refuses_bloom(uint32_t level) { return level < ND_LEVEL_BLOOM; }
/* Format 15 is refused, and so is an unknown type with "Bad data format", which ONCE may have stored. */
static inline bool old_entry_predates_rdb_15(uint32_t level) { return level < ND_LEVEL_RDB_15; }

/* ---- others ---- */

static inline bool old_entry_cannot_rename_graphs(uint32_t level) { return level < ND_LEVEL_GRAPH_RENAME; }
/* Distances come from the host's C library, which reads still use, instead of base/trig.h. */
static inline bool old_entry_uses_host_trigonometry(uint32_t level) { return level < ND_LEVEL_PORTABLE_DISTANCES; }
#endif
