/* call.h: a client's request to run a script, and its encoding for other workers. */
#ifndef ND_GROUPS_SCRIPTS_CALL_H
#define ND_GROUPS_SCRIPTS_CALL_H
#include "clients/acl.h"
#include "engine/engine.h"
#include "groups/requests/call_header.h"
#include "lua/vm.h"

#define ND_NO_FUNCTION_TEXT "ERR Function not found"
#define ND_NO_SCRIPT_TEXT "NOSCRIPT No matching script. Please use EVAL."
#define ND_NO_VM_TEXT "ERR this worker has no memory for scripts"

/* A client's request to run a script. */
typedef struct script_call {
    nd_script *script;
    nd_acl_user *user; /* each command is checked against this user's ACL rules; NULL allows all */
    uint8_t db, flags;
    bool is_tracked;       /* the client may cache the reply until one of the declared keys changes */
    uint32_t keys_n, argc; /* argc counts the keys and the other arguments */
    const nd_arg *argv;
    nd_arg lists; /* prefetched replies to KEYS, SCAN and DBSIZE (keyspace.h) */
} script_call;

/* Returns a deep copy of the call, to be freed with call_free. */
script_call *call_copy(const script_call *call);
void call_free(script_call *call);

/* Encodes the call as an nd.script command for another worker. Returns the number of arguments, which point into the
 * call and `head`. */
uint32_t call_encode(nd_engine *e, const script_call *call, uint8_t head[CALL_HEAD_BYTES], const nd_arg **argv);
/* Decodes an nd.script command into *call, whose references call_release_references drops. Returns NULL, or the error that
 * prevents the script from running here. */
const char *call_decode(nd_engine *e, const nd_arg *argv, uint32_t argc, script_call *call);
void call_release_references(script_call *call);
#endif
