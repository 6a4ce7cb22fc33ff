/* entry.h: the encoding of commands in log entries, also used between workers and nodes (groups/log/batch.c). */
#ifndef ND_ENTRY_H
#define ND_ENTRY_H
#include <string.h>

#include "engine/engine.h"

#define ENTRY_HEADER 24
#define COMMAND_HEADER 8

static inline void put16(uint8_t *p, uint16_t v) { memcpy(p, &v, 2); }
static inline void put32(uint8_t *p, uint32_t v) { memcpy(p, &v, 4); }
static inline void put64(uint8_t *p, uint64_t v) { memcpy(p, &v, 8); }
static inline uint16_t get16(const uint8_t *p)
{
    uint16_t v;
    memcpy(&v, p, 2);
    return v;
}
static inline uint32_t get32(const uint8_t *p)
{
    uint32_t v;
    memcpy(&v, p, 4);
    return v;
}
static inline uint64_t get64(const uint8_t *p)
{
    uint64_t v;
    memcpy(&v, p, 8);
    return v;
}

static inline nd_arg text_arg(const char *text) { return (nd_arg){(const uint8_t *)text, (uint32_t)strlen(text)}; }

static inline bool arg_equals(const nd_arg *arg, const char *word)
{
    return arg->len == strlen(word) && memcmp(arg->ptr, word, arg->len) == 0;
}

/* Returns the command's name, as argv[0] of a command that the engine creates. */
static inline nd_arg command_name_arg(const nd_cmdrow *row) { return text_arg(row->name); }

/* Returns the encoded size of the arguments: argc × {u32 length, bytes}. */
size_t args_bytes(const nd_arg *argv, uint32_t argc);
static inline void args_put(uint8_t *p, const nd_arg *argv, uint32_t argc)
{
    for (uint32_t i = 0; i < argc; i++) {
        put32(p, argv[i].len);
        memcpy(p + 4, argv[i].ptr, argv[i].len);
        p += 4 + argv[i].len;
    }
}
nd_arg *args_decode(const uint8_t *p, uint32_t argc); /* the caller frees the array, which points into p */

size_t logged_command_size(const nd_arg *argv, uint32_t argc); /* encoded size of a command in an entry */

/* Appends a command of `size` bytes to b, and returns its offset. */
static inline uint32_t log_append_command(bytes *b, uint16_t id, uint16_t vshard, const nd_arg *argv, uint32_t argc,
                                          size_t size)
{
    uint8_t *p = bytes_reserve(b, size);
    uint32_t offset = (uint32_t)b->len;
    put16(p, id);
    put16(p + 2, vshard);
    put32(p + 4, argc);
    args_put(p + COMMAND_HEADER, argv, argc);
    b->len += size;
    return offset;
}

static inline void log_encode(bytes *b, uint16_t id, uint16_t vshard, const nd_arg *argv, uint32_t argc)
{
    log_append_command(b, id, vshard, argv, argc, logged_command_size(argv, argc));
}

/* Decodes the arguments at p[*at..n) into e->argv, and advances *at. Returns argc, or 0 if they are malformed. */
uint32_t decode_args(nd_engine *e, const uint8_t *p, size_t n, size_t *at);
#endif
