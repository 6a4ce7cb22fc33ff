/* messages.h: the messages between a worker (groups/engines/vector_sets.h) and its vector process (copies.h).
 *
 * A message is a vset_message and a body. Messages are processed in the order sent, so a query sees exactly the changes
 * before it, and answers come in the order of the queries. Both ends are the same program, and nothing here is stored.
 */
#ifndef ND_COMMANDS_VSET_MESSAGES_H
#define ND_COMMANDS_VSET_MESSAGES_H
#include <string.h>

#include "commands/reply.h"

typedef enum vset_message_kind {
    /* From the worker to the vector process: */
    VSET_OPEN,   /* a new, empty copy; number: the members to expect; body: the key */
    VSET_PUT,    /* number: the length of a member's name; body: its value, then its name */
    VSET_REMOVE, /* body: a member's name */
    VSET_COPIED, /* the copy has all members */
    VSET_CLOSE,
    VSET_ASK, /* number: the members of the set; body: a vset_query, then {u32 length, bytes} of VSIM's arguments */
    /* From the vector process to the worker: */
    VSET_ANSWER,  /* body: the reply */
    VSET_UNKNOWN, /* in place of an answer: the copy differs from the set */
    VSET_GIVE_UP, /* the copy should be closed: it takes too much memory, or differs from the set */
} vset_message_kind;

typedef struct vset_message {
    uint32_t kind, len; /* len: the body's length */
    uint64_t copy;      /* the copy's number, assigned by the worker */
    uint64_t number;
} vset_message;

typedef struct vset_query {
    uint64_t max_reply_size;
    uint32_t argc, resp;
} vset_query;

/* Appends a message without its body. */
static inline void vset_message_add(nd_reply *out, vset_message_kind kind, uint64_t copy, uint64_t number, size_t len)
{
    nd_reply_raw(out, &(vset_message){kind, (uint32_t)len, copy, number}, sizeof(vset_message));
}

/* Reads the message at *at, advances *at, and returns the body. */
static inline nd_arg vset_message_next(const uint8_t *p, uint64_t n, uint64_t *at, vset_message *out)
{
    ND_ASSERT(n - *at >= sizeof *out);
    memcpy(out, p + *at, sizeof *out);
    ND_ASSERT(n - *at - sizeof *out >= out->len);
    *at += sizeof *out + out->len;
    return (nd_arg){p + *at - out->len, out->len};
}
#endif
