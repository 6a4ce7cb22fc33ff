/* table_names.h: tells without a walk that a vShard has no keys of an SQL table, so that creating one costs the same
 * beside any number of keys.
 *
 * Keys are stored in the order of their hashes, so only a walk finds those with a prefix. But each store has Bloom
 * filters of the names in its keys "sql:table:NAME:…" and "sql:index:NAME:…", whoever wrote them. They are kept in
 * memory only, and never forget a name.
 *
 * Invariant: the filters have the names of all keys, except in a vShard that was loaded or installed with rows, and that
 * no scans have passed through since. Such a vShard may have any key, like a damaged one.
 */
#ifndef ND_TABLE_NAMES_H
#define ND_TABLE_NAMES_H
#include "store/store.h"

/* These return false only if no key of database 0 in the vShard begins with the prefix, or matches the glob pattern. */
bool nd_store_may_have_prefix(const nd_store *s, uint32_t vshard, const nd_arg *prefix);
bool nd_store_may_match_pattern(const nd_store *s, uint32_t vshard, const nd_arg *pattern);
#endif
