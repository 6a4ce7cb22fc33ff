/* call_header.h: the header of nd.script, the internal command that carries a script call. */
#ifndef ND_GROUPS_REQUESTS_CALL_HEADER_H
#define ND_GROUPS_REQUESTS_CALL_HEADER_H
#include <string.h>

#include "base/database.h"

#define CALL_HEAD_BYTES 12
/* Number of nd.script arguments before the script's own: command name, header, the user's ACL rules, script text. */
#define CALL_FIXED 4

#define CALL_READS_ONLY 1  /* EVAL_RO and the other read-only variants */
#define CALL_FIRST 2       /* the client has no earlier command outstanding; always set */
#define CALL_UNKNOWN 4     /* the hash or function name is unknown, so there is no script text */
#define CALL_FUNCTION 8    /* calls a library function (FCALL) */
#define CALL_LISTS 16      /* prefetched KEYS, SCAN and DBSIZE results (keyspace.h) follow the arguments */
#define CALL_UNLISTED 32   /* roll the script back if it needs a KEYS, SCAN or DBSIZE result that was not prefetched */
#define CALL_BY_HASH 64    /* EVALSHA; only statistics depend on it */
#define CALL_EXCLUSIVE 128 /* no other command of the client runs until the reply (optimistic.h) */

typedef struct call_header { /* its encoding is its layout in memory */
    uint32_t keys_n;
    uint8_t db, flags;
    uint16_t found_n;    /* undeclared keys after the arguments */
    uint32_t is_tracked; /* as in script_call */
} call_header;

static_assert(sizeof(call_header) == CALL_HEAD_BYTES, "the header travels between nodes");

/* `argv` is an nd.script command. */
static inline call_header call_header_of(const nd_arg *argv)
{
    call_header header;
    ND_ASSERT(argv[1].len == sizeof header);
    memcpy(&header, argv[1].ptr, sizeof header);
    return header;
}

static inline void call_header_put(uint8_t head[CALL_HEAD_BYTES], const call_header *header)
{
    memcpy(head, header, sizeof *header);
}

/* Returns how many arguments follow the script's own: prefetched lists of keys, and then undeclared keys. */
static inline uint32_t call_extra_arguments(const call_header *header)
{
    return header->found_n + ((header->flags & CALL_LISTS) != 0);
}

static inline bool call_is_well_formed(const nd_arg *argv, uint32_t argc)
{
    if (argc < CALL_FIXED || argv[1].len != CALL_HEAD_BYTES)
        return false;
    const call_header header = call_header_of(argv);
    return (uint64_t)header.keys_n + call_extra_arguments(&header) <= argc - CALL_FIXED && header.db < ND_DATABASES;
}

/* Whether an entry of KEYS is short enough for a key. Some scripts get other data that way. */
static inline bool may_be_key(const nd_arg *declared) { return declared->len <= ND_KEY_BYTES_MAX; }
#endif
