/* commands.h: redis.call and the commands of a transaction with scripts, as far as they are alike in every mode. */
#ifndef ND_GROUPS_SCRIPTS_COMMANDS_H
#define ND_GROUPS_SCRIPTS_COMMANDS_H
#include "engine/engine.h"
#include "groups/requests/encoding.h"
#include "groups/scripts/call.h"

/* These append the reply to the run's `answer`. Only run.c calls them. */
void script_run_call(nd_engine *e, const script_call *call);
void script_run_transaction(nd_engine *e, const txn_request *ask);
#endif
