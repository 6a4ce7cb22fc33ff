/* session.h: what the CLIENT commands show of a connection, and what they can do to it. */
#ifndef ND_SESSION_H
#define ND_SESSION_H
#include "clients/clients.h"

/* cffi:begin */
/* A connection as CLIENT LIST shows it, beside nd_conn_info. */
typedef struct nd_client {
    uint32_t conn, gen;
    uint32_t blocked, closing, subscriptions[4]; /* the last count is for MONITOR */
    int32_t queued;                              /* commands since MULTI, or -1 outside a transaction */
    uint64_t input, input_room, argument_bytes, queued_bytes;
    uint64_t output_room, output, replies, reply_bytes; /* replies: ready, but waiting for an earlier one */
    uint64_t memory;
    uint64_t commands, bytes_in, bytes_out, waited_us; /* its totals */
    int32_t wait_reason;                               /* ND_WAIT_*, or -1 if it does not wait */
    uint32_t owed;                                     /* commands whose replies are not in the output buffer yet */
    uint32_t writing;                                  /* the socket's send buffer is full */
    char command[32];                                  /* the last command's name */
} nd_client;
/* Describes the first connection whose index is at least `from`. Returns 0 if there is none. */
int nd_engine_client_info(nd_engine *e, uint32_t from, nd_client *out);
/* Iterates over the keys that an open connection watches, with repeats. *at begins at 0. Returns 0 at the end. */
int nd_engine_client_watched(nd_engine *e, uint32_t conn, size_t *at, nd_arg *key);
int nd_engine_client_kill(nd_engine *e, uint32_t conn, uint32_t gen); /* closes it; returns 0 if it is gone */
/* Ends a blocking command as if it had timed out, or with an error. Returns 0 if the client is not blocked. */
int nd_engine_client_unblock(nd_engine *e, uint32_t conn, uint32_t gen, uint32_t error);
int nd_engine_conn_reset(nd_engine *e, uint32_t conn, uint32_t gen); /* resets it; returns 0 if it is gone */
/* cffi:end */

/* Returns false if CLIENT PAUSE delays the command, which is then kept until the pause ends. */
bool session_check_pause(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
#endif
