/* key_journal.h: records which keys change while a scan runs, so that its result can be corrected to one moment
 * (workers/frontend/snapshots.py).
 *
 * A journal holds only names. Their keys are read when the names are taken, so the call that empties the journal gives
 * the present state of every key that has changed since it was opened.
 */
#ifndef ND_GROUPS_VSHARD_KEY_JOURNAL_H
#define ND_GROUPS_VSHARD_KEY_JOURNAL_H
#include "engine/engine.h"

/* cffi:begin */
/* The journal covers the keys of database `db` that match the pattern. With `dumps`, it covers all databases. */
void nd_engine_open_key_journal(nd_engine *e, uint64_t token, uint32_t db, const uint8_t *pattern, uint32_t n,
                                bool dumps);
void nd_engine_close_key_journal(nd_engine *e, uint64_t token);
/* Takes some of the changed keys in the 1024-bit set of vShards. Returns in *p and *n their entries, as
 * cmd_records_put_entry writes them, valid until the engine's next call. Returns 1 if more remain, 0 if not, -ENOENT if
 * the journal has missed changes or is not open, and -EINVAL with an error reply in *p and *n. */
int nd_engine_take_changed_keys(nd_engine *e, uint64_t token, const uint8_t vshards[128], const uint8_t **p,
                                uint64_t *n);
uint64_t nd_engine_count_keys(nd_engine *e, uint32_t db, const uint8_t vshards[128]); /* as DBSIZE does */
/* cffi:end */

void key_journals_on_key_change(nd_engine *e, const nd_arg *key);
void key_journals_free(nd_engine *e); /* also call when keys have changed that cannot be named */
#endif
