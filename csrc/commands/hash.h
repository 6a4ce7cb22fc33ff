/* hash.h: hashes as commands see them: fields, values and field expiry times.
 *
 * A hash whose fields may expire has its own row type (ND_TYPE_TIMED), so that other hashes keep their format and
 * speed. Each value is then prefixed with its field's expiry time, or 0. Once the hash has pages, a second tree orders
 * the fields by time. Expired fields are invisible until nd.hexpire deletes them. That is triggered by a hidden "clock"
 * row, which expires with the earliest field.
 */
#ifndef ND_HASH_FIELDS_H
#define ND_HASH_FIELDS_H
#include "commands/typed.h"

#define ND_FIELD_MS_MAX ((1ll << 46) - 1) /* the latest time at which a field can expire, as in Redis */

/* Opens a hash of either type. Returns 1, 0 if the key is absent, -EEXIST for another type, or a fatal code. */
int hash_open(nd_coll *h, nd_store *s, uint32_t vshard, const nd_arg *key, int64_t now_ms, int *fatal);
/* Returns a hash element's expiry time, and strips it from the element's value. */
int64_t hash_strip_expiry(const nd_coll *h, nd_elem *e);
/* Strips the time like hash_strip_expiry. Returns false if the field has expired. */
bool hash_field_is_live(const nd_coll *h, int64_t now_ms, nd_elem *e);
/* Returns false if the field is absent or expired; p still locates an expired one. Sets *time_ms unless it is NULL. */
bool hash_find(nd_cmd *c, nd_coll *h, const nd_arg *field, nd_place *p, int64_t *time_ms);
uint64_t hash_count(nd_coll *h, int64_t now_ms);
/* Returns the ranks of the unexpired fields, which the caller frees, or NULL if none has expired. */
uint64_t *hash_unexpired_field_ranks(nd_coll *h, int64_t now_ms);

/* Stores a field at the place from hash_find. A nonzero time requires hash_enable_field_expiry first. */
void hash_put(nd_coll *h, nd_place *p, const nd_arg *field, const nd_arg *val, int64_t time_ms);
/* Changes only a field's expiry time. The hash must allow times. */
void hash_set_field_expiry(nd_coll *h, nd_place *p, const nd_arg *field, int64_t time_ms);
void hash_remove(nd_coll *h, nd_place *p, const nd_arg *field);
/* Enables field expiry for the hash argv[1]. Returns false after replying with an error if its key is too long, or one
 * of the fields, which are every `step`-th argument from argv[first] on. */
bool hash_enable_field_expiry(nd_cmd *c, nd_coll *h, uint32_t first, uint32_t end, uint32_t step);
/* Replaces argv[1] with a hash of these elements, which must not point into the store. `times` has each field's expiry,
 * or 0. `seed` preserves their order for scans in progress; 0 = any. */
void hash_build(nd_cmd *c, const nd_elem *elems, const int64_t *times, uint64_t n, uint64_t seed);
/* Schedules the hash's next expiry check. Call after changing field times, or renaming the hash. */
void hash_schedule_expiry(nd_cmd *c, const nd_arg *key);

/* Whether an expired key is the clock row of a hash. If so, *key becomes the hash's key. */
bool hash_key_from_expiry_row(nd_arg *key);
#endif
