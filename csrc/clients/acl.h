/* acl.h: what one user may do, compiled: which commands, on which keys, for reading or for writing.
 *
 * A user is made once from a byte form that Python packs (workers/acl/compile.py), never changed afterwards, and
 * reference-counted: the creator and each connection that acts as the user hold one reference. A changed user is a new
 * object; the engine moves the connections over. Rules are those of Redis 7.0: a command is allowed if one selector
 * allows the command and all its keys.
 *
 * Byte form, little-endian, unaligned:
 *   user      u8 flags (ND_ACL_ENABLED, ND_ACL_NOPASS), u16 length, name, u16 selectors, then each
 *   selector  u8 flags (ND_ACL_ALL_…, ND_ACL_READS_ROWS), 128 bytes: bit i = command id i,
 *             u32 n, n x {u8 access (ND_ACL_READ | ND_ACL_WRITE, or ND_ACL_CHANNEL), u32 length, glob pattern},
 *             u32 n, n x {u16 command id, u32 length, the only first argument that is allowed}
 */
#ifndef ND_ACL_H
#define ND_ACL_H
#include "commands/cmd.h"
#include "base/nd.h"

/* cffi:begin */
#define ND_ACL_ENABLED 1      /* user flag: may authenticate */
#define ND_ACL_NOPASS 2       /* user flag: any password works, and "default" needs no AUTH */
#define ND_ACL_ALL_COMMANDS 1 /* selector flag */
#define ND_ACL_ALL_KEYS 2
#define ND_ACL_ALL_CHANNELS 4
#define ND_ACL_READS_ROWS 8 /* selector flag: it allows SQL, or a command that returns a hash's values */
#define ND_ACL_CHANNEL 4    /* access value: the pattern matches channels */

#define ND_ACL_OK 0 /* results of nd_acl_check, in Redis's order of precedence */
#define ND_ACL_DENIED_COMMAND 1
#define ND_ACL_DENIED_KEY 2
#define ND_ACL_DENIED_CHANNEL 3

typedef struct nd_acl_user nd_acl_user;
/* Creates a user from its byte form, with one reference for the caller. Returns NULL if the bytes are malformed. */
nd_acl_user *nd_acl_user_new(const uint8_t *p, uint64_t n);
void nd_acl_user_free(nd_acl_user *u); /* releases one reference */
/* Checks whether the user may run the command. *at is the index of the refused key, or 0. */
int nd_acl_check(const nd_acl_user *u, const nd_cmdtab *tab, const nd_arg *argv, uint32_t argc, uint32_t *at);
/* cffi:end */

typedef struct acl_selector acl_selector;
struct nd_acl_user {
    uint32_t refs;
    uint8_t flags;
    bool unrestricted; /* may use every command and key, so nothing is checked */
    uint32_t selectors_n;
    acl_selector *selectors;
    uint32_t name_len;
    uint8_t *name;
    nd_arg form; /* the user's byte form */
};

nd_acl_user *nd_acl_user_ref(nd_acl_user *u);
/* Returns what the command does to its n-th key, counted from 0: ND_ACL_READ | ND_ACL_WRITE. */
uint8_t acl_key_access(const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, uint32_t n);
bool acl_may_read(const nd_acl_user *u, const nd_arg *key); /* true if any selector allows it, whatever its commands */
bool acl_may_read_row(const nd_acl_user *u, const nd_arg *key); /* the same, for selectors with ND_ACL_READS_ROWS */
bool acl_may_subscribe(const nd_acl_user *u, bool is_pattern,
                       const nd_arg *channel); /* true if any selector allows it */
int acl_check_command(const nd_acl_user *u, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, uint32_t *at);
#endif
