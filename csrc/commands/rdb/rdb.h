/* rdb.h: values as Redis and Valkey write them into their dumps.
 *
 * A value is what stands behind a key in dump.rdb, and in the middle of what DUMP answers. All encodings are read (for streams see
 * stream.h). Nothing that is read is trusted: lengths are held against what is there, and a value that does not add up is refused whole.
 */
#ifndef ND_COMMANDS_RDB_RDB_H
#define ND_COMMANDS_RDB_RDB_H
#include "commands/reply.h"
#include "store/store.h"

/* cffi:begin */
#define ND_RDB_VERSION 10 /* the version that is written, so that Redis 7.0 reads it */
/* The type that a value's type byte stands for: ND_TYPE_STRING … ND_TYPE_STREAM, ND_TYPE_JSON; 0 = not known here. */
uint32_t nd_rdb_kind(uint32_t type);
/* The apply level (cmd.h) from which on versions know values of the type. */
uint8_t nd_rdb_level(uint32_t type);
/* Whether values of this version of the format can be read. */
bool nd_rdb_knows(uint32_t version);
/* How many bytes the value at p takes, or -EBADMSG: it is malformed or cut short. */
int64_t nd_rdb_skip(uint32_t type, const uint8_t *p, uint64_t n);
/* The length or number at p: bytes taken, -EBADMSG. */
int64_t nd_rdb_length(const uint8_t *p, uint64_t n, uint64_t *length);
/* The string at p, a copy to be freed by nd_rdb_free: bytes taken, -EBADMSG. */
int64_t nd_rdb_string(const uint8_t *p, uint64_t n, uint8_t **out, uint64_t *len);
/* A collection as commands in the form of the protocol, each of about bytes_max (of a stream one for each entry), that add its
 * elements to the key. *out is to be
 * freed by nd_rdb_free. How many there are, or -EBADMSG. */
int64_t nd_rdb_commands(uint32_t type, const uint8_t *p, uint64_t n, const uint8_t *key, uint32_t key_len,
                        uint64_t bytes_max, uint8_t **out, uint64_t *len);
void nd_rdb_free(uint8_t *p);
/* cffi:end */

/* An element, valid during the call: list and set: a; hash: a → b, score: when it expires, 0 = never; sorted set: a with its score; a
 * string is one. False: enough. */
typedef bool (*nd_rdb_fn)(void *ctx, const nd_arg *a, const nd_arg *b, double score);
/* As nd_rdb_skip. */
int64_t nd_rdb_read(uint32_t type, const uint8_t *p, uint64_t n, nd_rdb_fn fn, void *ctx);

/* The elements of a listpack, from behind its header on. */
#define ND_RDB_DIGITS 24
typedef struct nd_rdb_pack {
    const uint8_t *p, *end;
    bool bad;
} nd_rdb_pack;
/* False: there are no more, or it is malformed. A number's text is in `digits`. */
bool nd_rdb_pack_next(nd_rdb_pack *k, nd_arg *out, char digits[ND_RDB_DIGITS]);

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

/* A module's number is its name, six bits for each letter, and the version in which it writes values. */
uint64_t nd_rdb_module(const char name[9], uint32_t version);
enum { RDB_PART_END, RDB_PART_SIGNED, RDB_PART_UNSIGNED, RDB_PART_FLOAT, RDB_PART_DOUBLE, RDB_PART_STRING };

/* ---- JSON documents, by their text (json.c) ---- */
void nd_rdb_put_json(nd_reply *to, const uint8_t *text, uint32_t n);
int64_t nd_rdb_read_json(const uint8_t *p, uint64_t n, nd_rdb_fn fn, void *ctx);
#endif
