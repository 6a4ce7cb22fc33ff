/* columns.h: changed rows as columns of text, for SQL.
 *
 * The records of one table (record.h) become Arrow string arrays: offsets, a validity bitmap and bytes. Column 0 is the
 * key. Pure.
 */
#ifndef ND_COLUMNS_H
#define ND_COLUMNS_H
#include "base/nd.h"

/* cffi:begin */
typedef struct nd_columns nd_columns;
nd_columns *nd_columns_new(uint32_t fields, const uint8_t secret[16]); /* `secret` seeds the hashes of keys */
void nd_columns_free(nd_columns *c);

typedef struct nd_batch {
    uint32_t changes;        /* changed keys; if one occurs twice, the last change wins */
    uint32_t rows;           /* changed keys that still have a row; the columns hold these in order */
    int32_t emptied;         /* a vShard that is emptied after these changes, or -1 */
    const uint64_t *hashes;  /* by change: the key's hash */
    const uint8_t *has_row;  /* by change: whether the key has a row now */
    const uint16_t *vshards; /* by row */
    const int64_t *expires;  /* by row: expiry in ms; 0 = never */
    const uint8_t *refused;  /* by row: how many of its values are not UTF-8; each is a NULL that takes one byte */
} nd_batch;
/* Reads records, and keeps those of the table `place` until the next call. Stops after a record that empties a vShard.
 * Returns the bytes consumed; 0 with len > 0 means malformed input. */
uint64_t nd_columns_read_records(nd_columns *c, uint32_t place, const uint8_t *records, uint64_t len, nd_batch *out);
/* Writes the distinct places of the records to `places`, which has room for one per record, and returns their number. *empties: a record
 * empties a vShard in all tables. */
uint32_t nd_columns_list_tables(const uint8_t *records, uint64_t len, uint16_t *places, bool *empties);

typedef struct nd_texts {
    const uint8_t *valid; /* validity bitmap */
    const int32_t *offsets;
    const uint8_t *bytes;
    uint64_t bytes_n;
} nd_texts;
void nd_columns_get_text_column(const nd_columns *c, uint32_t column, nd_texts *out);
/* cffi:end */
#endif
