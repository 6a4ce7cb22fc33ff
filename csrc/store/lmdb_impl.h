/* lmdb_impl.h: what the three files behind lmdbio.h share: formats, numbers as bytes, LMDB's return codes as ours. */
#ifndef ND_LMDB_IMPL_H
#define ND_LMDB_IMPL_H
#include "store/lmdbio.h"

#include <errno.h>

#define FORMAT_VERSION 6  /* with graphs: rows of type 13, or of the hidden database */
#define FORMAT_VECTORS 5  /* with rows of the types 11 and 12 */
#define FORMAT_OWNED 4    /* with rows of the types from 7 to 10 */
#define FORMAT_NUMBERED 3 /* with rows of databases 1 to 15 */
#define FORMAT_PAGES 2    /* with collections */
#define FORMAT_PLAIN 1    /* without collections: what earlier versions can read */

static inline void put_be(uint8_t *p, uint64_t x, unsigned bytes)
{
    for (unsigned i = 0; i < bytes; i++)
        p[i] = (uint8_t)(x >> (8 * (bytes - 1 - i)));
}

static inline uint64_t get_be(const uint8_t *p, unsigned bytes)
{
    uint64_t x = 0;
    for (unsigned i = 0; i < bytes; i++)
        x = x << 8 | p[i];
    return x;
}

static inline void put_le(uint8_t **p, uint64_t x, unsigned bytes)
{
    for (unsigned i = 0; i < bytes; i++)
        *(*p)++ = (uint8_t)(x >> (8 * i));
}

static inline uint64_t get_le(const uint8_t **p, unsigned bytes)
{
    uint64_t x = nd_load_tail(*p, bytes < 8 ? bytes : 7);
    if (bytes == 8)
        x |= (uint64_t)(*p)[7] << 56;
    *p += bytes;
    return x;
}

static inline int from_mdb(int rc)
{
    switch (rc) {
    case 0:
        return 0;
    case ENOSPC:
    case EDQUOT:
    case EFBIG:
        return -ENOSPC;
    case MDB_MAP_FULL:
        return -EOVERFLOW;
    case MDB_READERS_FULL:
        return -EMFILE;
    case MDB_KEYEXIST:
        return -EEXIST;
    case MDB_INVALID:
    case MDB_VERSION_MISMATCH:
        return -EUCLEAN;
    default:
        return rc > 0 ? -rc : -EIO;
    }
}
#endif
