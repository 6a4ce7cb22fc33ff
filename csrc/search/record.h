/* record.h: how a changed row travels from the worker to its index process: the fields that indexes have declared, as
 * bytes.
 *
 * A record:  u32 bytes of all of it, u16 place of the index, u16 vShard, i64 expiry in ms (0 = never), u32 length of the key, key, fields
 * A field:   u8 number, u8 kind, u8 whether it is a string within a JSON array, u8 0, u32 length, bytes
 *
 * The vShard has the bit RECORD_SCANNED when the row comes from a full scan, and may be unchanged.
 * A record says how the row is now. Without fields the document is gone, or its key has another type.
 */
#ifndef ND_RECORD_H
#define ND_RECORD_H
#include "base/hash.h"

#define RECORD_HEADER 20
#define RECORD_FIELD_HEADER 8

#define RECORD_SCANNED 0x8000
#define RECORD_ALL 0xFFFF /* as the index's place: removes the vShard's documents from all indexes */

#define RECORD_TEXT 1    /* a hash value, or a string of a JSON document */
#define RECORD_NUMBERS 2 /* doubles: a number of a JSON document, or an array of them */
#define RECORD_WRONG 3   /* a JSON value of a type that no field takes */
#define RECORD_NONE 4    /* the only field of a document that exists, but has none of the declared ones */

/* Returns the hash of a record's fields, which is the same on every node. */
static inline uint64_t record_fields_hash(const uint8_t *fields, size_t len)
{
    return nd_sip13(&(nd_sip){0, 0}, fields, len);
}

/* Returns a document's fingerprint, given that hash. It is never 0, and a double holds it exactly. */
static inline uint64_t record_fingerprint(uint64_t hash) { return (hash >> 12) + 1; }
#endif
