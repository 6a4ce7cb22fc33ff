/* monitor.h: MONITOR: connections that are shown every command that clients of the node send.
 *
 * They are subscribers of a topic that no client can name and that stays within the node (pubsub.h). A worker shows the
 * commands of its own clients once they are dispatched: those of a transaction with its EXEC, those of a script after
 * it.
 */
#ifndef ND_MONITOR_H
#define ND_MONITOR_H
#include "channels/pubsub.h"

static inline bool monitor_is_active(const nd_engine *e) { return __builtin_expect(e->pubsub->monitored, 0); }
/* Shows a dispatched command. A command that was kept is shown when it is dispatched again. */
void monitor_show_command(nd_engine *e, conn *c, const nd_arg *argv, uint32_t argc);
void monitor_flush(nd_engine *e); /* shows the calls of scripts; call at the end of a turn */
/* Records a call of the running script. */
void monitor_record_script_call(nd_engine *e, uint32_t db, const nd_arg *argv, uint32_t argc);
void monitor_end_script(nd_engine *e, bool done); /* ends a script's run; drops its calls unless it is `done` */
#endif
