/* wait.h: WAIT and WAITAOF in scripts. Like those of clients (workers/frontend/handlers/server.py), they reply at once. */
#ifndef ND_SCRIPT_WAIT_H
#define ND_SCRIPT_WAIT_H
#include "commands/cmd.h"

/* `copies` is the number of other nodes that are certain to have each acknowledged write. */
void reply_to_wait_command_in_script(const nd_arg *argv, uint32_t argc, uint64_t copies, nd_reply *reply);
#endif
