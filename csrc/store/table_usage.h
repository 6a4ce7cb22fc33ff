/* table_usage.h: how much of a vShard belongs to SQL tables, which flushes and eviction leave alone.
 *
 * The store does not know which tables exist, so it counts all keys with their two prefixes. The pages of such a key have
 * ND_TABLE_PAGES in their names, if it got them at ND_LEVEL_SPARED_TABLES or later. The bytes also include the commit
 * records of distributed transactions, since one can hold 16 MiB of rows for a moment.
 *
 * Versions before 0.11.0 did not store the counts. A vShard's are then unknown until the scrub has read it.
 */
#ifndef ND_TABLE_USAGE_H
#define ND_TABLE_USAGE_H
#include "store/store.h"

#include <string.h>

#define ND_TABLE_PREFIX_BYTES 10
#define ND_TABLE_PAGES 0x10000000u /* a flag in the command's number, of which the names of pages are made */
#define ND_RECORD_PREFIX "order/"  /* of a commit record's pages (commands/cmd_txn_records.c) */
#define ND_RECORD_NAME_BYTES 26

/* Whether a key begins with "sql:table:" or "sql:index:". */
static inline bool nd_has_table_prefix(const nd_arg *key)
{
    return key->len > ND_TABLE_PREFIX_BYTES && (memcmp(key->ptr, "sql:table:", ND_TABLE_PREFIX_BYTES) == 0 ||
                                                memcmp(key->ptr, "sql:index:", ND_TABLE_PREFIX_BYTES) == 0);
}

/* Returns the length of the table's name in a key, or 0 unless `names` has it. They stand between colons, as in ":a:b:";
 * "?" stands for all. */
size_t nd_listed_table_name_length(const nd_arg *names, const nd_arg *key);

/* Returns 1 if the vShard has a key with a table's prefix, 0 if not, or -errno. All replicas give the same answer: one
 * that does not know the count reads the keys. */
int nd_store_has_table_keys(nd_store *s, uint32_t vshard);
/* These return 0 for a vShard whose usage is unknown. */
nd_table_usage nd_store_table_usage(const nd_store *s, uint32_t vshard);
uint64_t nd_store_table_bytes(const nd_store *s); /* of all vShards */
#endif
