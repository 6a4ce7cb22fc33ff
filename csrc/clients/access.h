/* access.h: a connection's user and permissions, and the messages between the worker and control.
 *
 * A new connection acts as the default user until AUTH. An unrestricted user costs one branch per command; others
 * get acl.h's check. A denial is answered as in Redis and queued for ACL LOG, or only counted if that queue is full.
 * Without a default user, as in tests, nothing is checked. When a connection's rights change, its subscriptions,
 * tracked keys and blocked command are checked again (conn_hooks.review).
 *
 * Control's messages are kept until Python takes them in the same turn. Loop thread only.
 */
#ifndef ND_ACCESS_H
#define ND_ACCESS_H
#include "clients/acl.h"
#include "engine/engine.h"
#include "base/ringset.h"

/* cffi:begin */
typedef struct nd_denial {
    uint32_t conn, gen;
    uint32_t reason; /* ND_ACL_DENIED_… */
    uint32_t in_multi;
    uint32_t object_len; /* length of the command's name or the key, truncated to 255 */
    uint8_t object[256];
} nd_denial;

typedef struct nd_conn_access {
    uint32_t authenticated, tls;
    uint32_t name_len;
    const uint8_t *name; /* the user's name; valid until users change */
} nd_conn_access;

/* Sets the user of new connections, borrowed until it is replaced; NULL = none, nothing is checked. */
void nd_engine_set_default_user(nd_engine *e, nd_acl_user *u);
/* Moves the connections of user `old` to `fresh`, or closes them after their pending replies if that is NULL.
 * Returns their number. */
uint32_t nd_engine_users_swap(nd_engine *e, nd_acl_user *old, nd_acl_user *fresh);
int nd_engine_set_conn_user(nd_engine *e, uint32_t conn, uint32_t gen,
                            nd_acl_user *u); /* authenticates the connection; returns 0 if it is closed */
/* Returns 0 if the connection is closed. */
int nd_engine_conn_auth_info(nd_engine *e, uint32_t conn, uint32_t gen, nd_conn_access *out);
/* Applies key_names_filter for the connection's user. */
uint64_t nd_engine_filter_key_names(nd_engine *e, uint32_t conn, uint32_t gen, uint8_t *names, uint64_t *len);
int nd_engine_denial_next(nd_engine *e, nd_denial *out); /* 1 = *out filled, 0 = none */
/* Sets protected mode's error, which non-loopback clients get while the default user has no password. "" turns the
 * mode off. */
void nd_engine_set_protected_mode(nd_engine *e, const char *text);
void nd_engine_set_auth_timeout(nd_engine *e, uint32_t auth_ms); /* the time to authenticate; 0 = no limit */

/* Sends a message to control; type > 0. Returns 1, 0 if the ring is full, or -EHOSTDOWN. */
int nd_engine_send_control_message(nd_engine *e, uint32_t type, uint64_t request_id, const uint8_t *p, uint64_t n);
/* Gets control's next message, which is valid until the next call. Type 0 means that control died with all requests.
 * Returns 0 if there is none. */
int nd_engine_next_control_message(nd_engine *e, nd_ring_msg *out);
/* cffi:end */

#define ND_DENIALS_MAX 64
#define ACCESS_ERROR_BYTES 128

typedef struct access_mail {
    struct access_mail *next;
    nd_ring_msg msg;
    uint8_t bytes[];
} access_mail;

typedef struct access_state { /* one per worker */
    nd_acl_user *default_user;
    nd_denial denials[ND_DENIALS_MAX];
    uint32_t denials_head, denials_n;
    char *protect;
    uint32_t auth_ms;
    char *owned_tables, owned_error[160]; /* owned_keys.h */
    access_mail *first, *last, *taken;
} access_state;

struct conn;
void access_init_conn(nd_engine *e, struct conn *c);
void access_release_conn(struct conn *c);
void access_free(nd_engine *e);
/* Checks a command of a restricted connection. Returns false after replying with an error. */
bool access_permits_command(nd_engine *e, struct conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
/* Like access_permits_command, but leaves the reply to the caller: returns true if the command is refused, and fills `error`. */
bool access_refuses_command(nd_engine *e, const struct conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                            char error[ACCESS_ERROR_BYTES]);
/* Returns false if protected mode refuses the client, whose descriptor is then closed. */
bool access_accepts_client(nd_engine *e, int fd, const void *address, bool tls);
bool access_auth_timed_out(nd_engine *e, const struct conn *c); /* whether its time to authenticate is up */
void access_queue_control_message(nd_engine *e, const nd_ring_msg *msg);
#endif
