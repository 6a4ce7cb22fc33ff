/* trap.h: turns a crash of LMDB on a damaged page into a return code.
 *
 * LMDB trusts its pages. A damaged one makes it fail an assertion or follow a wild pointer, and a sector that the disk cannot read
 * raises SIGBUS in the map. Inside nd_call_trapping_faults these end the call. Anywhere else they end the process as
 * usual. After a trapped call, its transaction can only be aborted or reset.
 */
#ifndef ND_TRAP_H
#define ND_TRAP_H
#include <lmdb.h>

#include "base/nd.h"

/* Error codes in addition to LMDB's own. */
#define ND_MDB_FAULT (-30600)       /* the call raised SIGSEGV, SIGBUS or SIGFPE */
#define ND_MDB_WRITE_FAULT (-30601) /* a signal while pages were being changed: memory may have been overwritten */

/* Installs the signal handlers, once in a process, and the environment's handler of assertions. */
void nd_trap_install(MDB_env *env);
/* Returns what fn returns, MDB_CORRUPTED after a failed assertion, or ND_MDB_FAULT. fn must not hold a lock while it reads the map. */
int nd_call_trapping_faults(int (*fn)(void *), void *arg);

/* Wrappers that call LMDB inside nd_call_trapping_faults. The bytes that they return may still be unreadable.
 * Writes first verify the pages that they will change (write_check.h). */
int nd_mdb_cursor_open(MDB_txn *txn, MDB_dbi dbi, MDB_cursor **out);
int nd_mdb_cursor_get(MDB_cursor *c, MDB_val *k, MDB_val *v, MDB_cursor_op op);
int nd_mdb_cursor_put(MDB_cursor *c, MDB_val *k, MDB_val *v, unsigned flags);
int nd_mdb_cursor_del(MDB_cursor *c);
int nd_mdb_get(MDB_txn *txn, MDB_dbi dbi, MDB_val *k, MDB_val *v);
int nd_mdb_put(MDB_txn *txn, MDB_dbi dbi, MDB_val *k, MDB_val *v, unsigned flags);
int nd_mdb_del(MDB_txn *txn, MDB_dbi dbi, MDB_val *k);
int nd_mdb_commit(MDB_txn *txn); /* ends the transaction in every case */
/* Continues *crc over bytes in the map. Returns false if they cannot be read. */
bool nd_mapped_crc(uint32_t *crc, const void *bytes, size_t len);
#endif
