/* columns.h: changed rows as columns of text, for SQL.
 *
 * The records of one table (record.h) become what Arrow has of strings: offsets, bits that say what is no NULL, and bytes. Column 0 is the
 * key. Pure.
 */
#ifndef ND_COLUMNS_H
#define ND_COLUMNS_H
#include "base/nd.h"

/* cffi:begin */
typedef struct nd_columns nd_columns;
nd_columns *nd_columns_new(uint32_t fields, const uint8_t secret[16]); /* the secret: of the keys' hashes */
void nd_columns_free(nd_columns *c);

typedef struct nd_batch {
    uint32_t changes;        /* keys, one may be there twice: the last one counts */
    uint32_t rows;           /* those that have a row now, which the columns hold in their order */
    int32_t emptied;         /* behind these changes all rows of this vShard are gone; -1 = none */
    const uint64_t *hashes;  /* of each change's key */
    const uint8_t *has_row;  /* of each change */
    const uint16_t *vshards; /* of each row */
    const int64_t *expires;  /* of each row, in ms; 0 = never */
    const uint8_t *refused;  /* of each row: how many of its values are NULL because they are not UTF-8 */
} nd_batch;
/* Reads records, and keeps those of the table in this place until the next call: returns how many bytes it read. It stops behind a vShard that
 * is emptied. 0 with len > 0: these are no records. */
uint64_t nd_columns_take(nd_columns *c, uint32_t place, const uint8_t *records, uint64_t len, nd_batch *out);
/* Writes the distinct places of the records to `places`, which has room for one per record, and returns their number. *empties: a record
 * empties a vShard in all tables. */
uint32_t nd_columns_places(const uint8_t *records, uint64_t len, uint16_t *places, bool *empties);

typedef struct nd_texts {
    const uint8_t *valid; /* bits */
    const int32_t *offsets;
    const uint8_t *bytes;
    uint64_t bytes_n;
} nd_texts;
void nd_columns_texts(const nd_columns *c, uint32_t column, nd_texts *out);
/* cffi:end */
#endif
