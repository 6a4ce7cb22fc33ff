/* database.h: databases 1 to 15. Their number is part of a row's key, as a prefix that no key of database 0 has; it is
 * no part of the slot, so that a key lies in the same vShard in each of them.
 *
 *   key of database n     "\0once\0", n, key
 *   if the key has 15 bytes   "\0once\0", 16 + n, 0, key
 *
 * This prefix is reserved for the node. Keys of ONCE (once.h) always have 22 bytes, and database keys never do. Clients
 * see keys without the prefix, and name them without it.
 *
 *   key of the hidden database   "\0once\0", 64, key
 *
 * The hidden database holds the rows of graphs. No client can select it. Only graph processes name its keys, with the
 * prefix, and they choose names of more than 15 bytes. Eviction, notifications, tracking and Redis dumps pass over it.
 *
 * Older versions let clients store other keys with the reserved prefix. Such a malformed key may have any length. It is
 * counted in the database that its mark suggests, no client sees it, and `nodedb-node check --repair` removes it.
 */
#ifndef ND_DATABASE_H
#define ND_DATABASE_H
#include <string.h>

#include "base/nd.h"

#define ND_DATABASES 16
#define ND_FLUSH_SPARES_TABLES 32 /* is added to the database number of nd.empty */
#define ND_DB_HIDDEN ND_DATABASES
#define ND_DB_HIDDEN_MARK 64 /* 32 and 48 mark the rows that expire hash fields (commands/hash.c) */
#define ND_OWN_PREFIX "\0once\0"
#define ND_OWN_PREFIX_BYTES 6
#define ND_DB_PREFIX_BYTES 8 /* maximum length of the prefix */
#define ND_ONCE_KEY_BYTES 22

/* Whether the key has the reserved prefix, which clients may not use. */
static inline bool nd_key_is_reserved(const uint8_t *key, uint32_t len)
{
    return len >= ND_OWN_PREFIX_BYTES && key[0] == 0 && memcmp(key, ND_OWN_PREFIX, ND_OWN_PREFIX_BYTES) == 0;
}

/* Returns the length of the key's database prefix, which never exceeds len. */
static inline uint32_t nd_db_prefix_length(const uint8_t *key, uint32_t len)
{
    if (__builtin_expect(len <= ND_OWN_PREFIX_BYTES || key[0] != 0, 1) || len == ND_ONCE_KEY_BYTES ||
        !nd_key_is_reserved(key, len))
        return 0;
    const uint8_t mark = key[ND_OWN_PREFIX_BYTES];
    return mark < ND_DATABASES || mark == ND_DB_HIDDEN_MARK || len == 7 ? 7 : 8;
}

static inline uint32_t nd_db_of_key(const nd_arg *key)
{
    if (!nd_db_prefix_length(key->ptr, key->len))
        return 0;
    const uint8_t mark = key->ptr[ND_OWN_PREFIX_BYTES];
    return mark == ND_DB_HIDDEN_MARK ? ND_DB_HIDDEN : mark % ND_DATABASES;
}

static inline nd_arg nd_db_strip_prefix(const nd_arg *key)
{
    uint32_t skip = nd_db_prefix_length(key->ptr, key->len);
    return (nd_arg){key->ptr + skip, key->len - skip};
}

/* Whether the key has the reserved prefix, but is the key of no database. The keys of ONCE and of the clocks of hashes are such
 * keys too; their rows have ND_TYPE_ANSWER, and no walk over a store gives them out. */
static inline bool nd_key_is_malformed(const nd_arg *key)
{
    if (!nd_key_is_reserved(key->ptr, key->len))
        return false;
    const uint32_t db = nd_db_of_key(key);
    if (db == 0 || db == ND_DB_HIDDEN)
        return db == 0;
    const nd_arg name = nd_db_strip_prefix(key);
    const uint8_t *mark = key->ptr + ND_OWN_PREFIX_BYTES;
    const bool padded = mark[0] == ND_DATABASES + db && key->len == ND_ONCE_KEY_BYTES + 1 && mark[1] == 0;
    return (mark[0] != db && !padded) || nd_key_is_reserved(name.ptr, name.len);
}

/* Whether the key is invisible to clients. */
static inline bool nd_key_is_hidden(const nd_arg *key)
{
    return nd_db_of_key(key) == ND_DB_HIDDEN || nd_key_is_malformed(key);
}

/* Writes the database prefix for a name of this length, and returns its length. Database 0 has one only between the
 * engine and MOVE. */
static inline uint32_t nd_db_write_marker(uint8_t to[ND_DB_PREFIX_BYTES], uint32_t db, uint32_t name_len)
{
    bool same = ND_OWN_PREFIX_BYTES + 1 + name_len == ND_ONCE_KEY_BYTES;
    memcpy(to, ND_OWN_PREFIX, ND_OWN_PREFIX_BYTES);
    to[ND_OWN_PREFIX_BYTES] = (uint8_t)(same ? ND_DATABASES + db : db);
    to[ND_OWN_PREFIX_BYTES + 1] = 0;
    return same ? 8 : 7;
}

static inline uint32_t nd_db_write_prefix(uint8_t to[ND_DB_PREFIX_BYTES], uint32_t db, uint32_t name_len)
{
    return db ? nd_db_write_marker(to, db, name_len) : 0;
}
#endif
