/* run.h: begins and ends every run of a script, or of a transaction with scripts.
 *
 * A script may neither wait on its worker's loop nor enter the log. So it runs before anything is logged, perhaps several
 * times, and the log gets only its writes (its effects). Each run has one of these modes:
 *
 *   mode            file              commands run on          writes are      used
 *   ON_ROWS         on_rows.c         this worker's rows       logged          if one append can hold all its writes
 *   TRIAL           on_rows.c         this worker's rows       impossible      first, if it last changed nothing, and
 *                                                                              to route a script that declares no key
 *   OPTIMISTIC      optimistic.c      replies of the leaders   impossible      if it may only read, wherever the keys are
 *   UNDER_LOCKS     on_copies.c       copies of locked keys    sent as slices  otherwise, at the coordinator
 *   PREDICTION      on_copies.c       stale copies             discarded       to guess undeclared keys before locking
 *   LISTING         on_copies.c       an empty store           discarded       to find the KEYS and SCAN that it needs
 *   RECONNAISSANCE  reconnaissance.c  copies read on demand    discarded       if runs under locks keep finding keys
 *
 * A mode is a constant script_mode (run_state.h) with a state of its own. commands.c has what all modes share, and never
 * asks which one it runs in. Runs do not nest; a reconnaissance, which suspends its run, has its own script_state.
 *
 * An error that Redis would give too keeps the script's earlier writes. A refusal of this server's own, known by its
 * code or by nd_reply.refused, ends the script, even inside pcall, and rolls it back together with its transaction.
 * Above maxmemory, only a script's first write can be refused, so that job queues can drain.
 */
#ifndef ND_GROUPS_SCRIPTS_RUN_H
#define ND_GROUPS_SCRIPTS_RUN_H
#include "engine/engine.h"
#include "groups/scripts/run_state.h"

/* Runs the script or transaction. Its results stay in e->script->run. The caller undoes the changes to setup->store. */
void script_run_in_mode(nd_engine *e, const run_setup *setup);
/* Adds the commands in script_run.called to INFO commandstats. Call only for runs that are not repeated. */
void speculate_update_commandstats(nd_engine *e);
#endif
