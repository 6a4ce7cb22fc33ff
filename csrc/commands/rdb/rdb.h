/* rdb.h: values as Redis and Valkey write them into their dumps.
 *
 * A value is what follows a key in dump.rdb, and in the middle of what DUMP answers. All encodings are read (for
 * streams see stream.h). Nothing that is read is trusted: lengths are checked against the input, and a value that does
 * not add up is refused whole.
 */
#ifndef ND_COMMANDS_RDB_RDB_H
#define ND_COMMANDS_RDB_RDB_H
#include "commands/reply.h"
#include "store/store.h"

/* cffi:begin */
#define ND_RDB_VERSION 10 /* the version that is written, so that Redis 7.0 reads it */
/* Returns the row type (ND_TYPE_*) for an RDB type byte, or 0 if it is unsupported. */
uint32_t nd_rdb_row_type(uint32_t type);
/* Describes a type of Redis that cannot be read, as in "an array"; NULL for all other bytes. */
const char *nd_rdb_unsupported_type_name(uint32_t type);
/* Whether values of this version of the format can be read. */
bool nd_rdb_supports_version(uint32_t version);
/* Returns the size of the value at p, or -EBADMSG if it is malformed or truncated. */
int64_t nd_rdb_skip(uint32_t type, const uint8_t *p, uint64_t n);
/* Reads the length or number at p. Returns the bytes consumed, or -EBADMSG. */
int64_t nd_rdb_length(const uint8_t *p, uint64_t n, uint64_t *length);
/* Copies the string at p; free it with nd_rdb_free. Returns the bytes consumed, or -EBADMSG. */
int64_t nd_rdb_string(const uint8_t *p, uint64_t n, uint8_t **out, uint64_t *len);
/* Converts a collection to RESP commands that add its elements to the key. Each has about bytes_max, or one stream
 * entry. Free *out with nd_rdb_free. Returns their number, or -EBADMSG. */
int64_t nd_rdb_to_commands(uint32_t type, const uint8_t *p, uint64_t n, const uint8_t *key, uint32_t key_len,
                           uint64_t bytes_max, uint8_t **out, uint64_t *len);
void nd_rdb_free(uint8_t *p);
/* cffi:end */

/* Receives one element, valid during the call. List, set or string: a. Hash: a → b, with its expiry or 0 in `score`.
 * Sorted set: a and its score. Return false to stop. */
typedef bool (*nd_rdb_fn)(void *ctx, const nd_arg *a, const nd_arg *b, double score);
/* Calls fn for each element. Returns as nd_rdb_skip. */
int64_t nd_rdb_read(uint32_t type, const uint8_t *p, uint64_t n, nd_rdb_fn fn, void *ctx);

/* An iterator over a listpack's elements, which starts after its header. */
#define ND_RDB_DIGITS 24
typedef struct nd_rdb_pack {
    const uint8_t *p, *end;
    bool bad;
} nd_rdb_pack;
/* Reads the next element, printing a number into `digits`. Returns false at the end, or if the listpack is
 * malformed. */
bool nd_rdb_listpack_next(nd_rdb_pack *k, nd_arg *out, char digits[ND_RDB_DIGITS]);

/* ---- writing: plain forms, which every version of Redis reads ---- */
#define RDB_STRING 0
#define RDB_LIST 1
#define RDB_SET 2
#define RDB_HASH 4
#define RDB_ZSET 5
#define RDB_MODULE 7
#define RDB_HASH_WITH_TIMES 24 /* since Redis 7.4 */
void nd_rdb_put_length(nd_reply *to, uint64_t length);
void nd_rdb_put_string(nd_reply *to, const uint8_t *p, uint32_t n);

/* Returns a module type's id, which packs its name, at six bits per character, and its encoding version. */
uint64_t nd_rdb_module_id(const char name[9], uint32_t version);
enum { RDB_PART_END, RDB_PART_SIGNED, RDB_PART_UNSIGNED, RDB_PART_FLOAT, RDB_PART_DOUBLE, RDB_PART_STRING };

/* ---- JSON documents, by their text (json.c) ---- */
void nd_rdb_put_json(nd_reply *to, const uint8_t *text, uint32_t n);
int64_t nd_rdb_read_json(const uint8_t *p, uint64_t n, nd_rdb_fn fn, void *ctx);
#endif
