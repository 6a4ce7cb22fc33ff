/* cold_rows.h: parks a connection whose next command needs rows from disk (groups/queues/parking.h).
 *
 * Each of the park functions returns true if a fetch has started. The caller must then do nothing more about the
 * command, and return the result of cold_rows_save_command. The command is dispatched again when the fetch has
 * finished.
 */
#ifndef ND_COLD_ROWS_H
#define ND_COLD_ROWS_H
#include "clients/conn.h"
#include "groups/scripts/call.h"

bool cold_rows_park_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
bool cold_rows_park_transaction(nd_engine *e, conn *c, const bytes *commands, const bytes *watches);
bool cold_rows_park_script(nd_engine *e, conn *c, const script_call *call);
/* Returns false if the command stays in the input. One that cannot be scanned again is copied instead. */
bool cold_rows_save_command(conn *c, const nd_arg *argv, uint32_t argc);
#endif
