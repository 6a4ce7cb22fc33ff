/* cold.h: parts of series that were archived to object storage, and how commands get their samples.
 *
 * nd.ts.cool replaces blocks with a reference (series/coldpart.h), if they have not changed since the object was
 * written. nd.ts.warm reverses that. A read takes parts from the worker's cache. On a miss it replies with an error and
 * requests the part, and the caller may retry once it has arrived (groups/engines/cold_fetch.h). A write never reads
 * cached parts, because replicas must agree. If it needs archived samples, it changes nothing and requests that they be
 * restored.
 */
#ifndef ND_COMMANDS_SERIES_COLD_H
#define ND_COMMANDS_SERIES_COLD_H
#include "commands/series/series.h"

/* Values of nd_cmd.lacks. */
enum { LACKS_NOTHING, LACKS_PARTS, LACKS_ROOM }; /* LACKS_ROOM: the command needs more parts than the cache can hold */

struct nd_cold { /* one per worker */
    cold_cache cache;
    nd_reply wants; /* requests for parts; cold.c has the format */
};

/* Returns the cached part for the reference at `begin`, valid during the command, or NULL on a miss. */
const uint8_t *series_cached_part(series *s, int64_t begin, const cold_ref *r);
/* Call before a write reads the samples in [from, to], or deletes them all (`deletes`). Returns false, and fails the
 * command, if it needs some that are archived. */
bool series_require_unarchived(series *s, int64_t from, int64_t to, bool deletes);
/* If the command needs archived parts, replaces its reply from `at` on with an error. */
void series_reply_if_archived(nd_cmd *c, size_t at);

/* Appends the parts that are due for archiving, until there are bytes_max. Their samples are more than after_ms older
 * than the newest, and in no rule's open bucket. Each has what nd.ts.cool needs: u16 vShard, u32 length and bytes of
 * the key, i64 begin, u64 hash, u32 length and bytes of the part. */
void series_parts_to_archive(nd_cmd *c, const nd_arg *key, int64_t after_ms, size_t bytes_max, nd_reply *to);
/* Appends the names of the objects that the series refers to, as u32 length and bytes, skipping adjacent repeats. */
void series_list_objects(nd_cmd *c, const nd_arg *key, nd_reply *to);
#endif
