/* on_rows.h: runs a script speculatively on the worker's own rows (the modes ON_ROWS and TRIAL of run.h).
 *
 * A script is a transaction whose commands are discovered by running it. When the next append to the write-ahead log is
 * assembled and the script's groups have no writes in flight, the rows are exactly what the script would see after all
 * earlier commits. So the script runs then, on the real rows. The writes that changed something become the
 * transaction's commands, and the rows are rolled back before the append is sent (nd_store_savepoint, store.h). The log,
 * replicas and replays see ordinary commands. The reply waits for the commit.
 *
 * During the speculative run each write gets the timestamp, random seed and command index that the log will give it, so
 * the reply matches what is later applied. Reads see the same time.
 *
 * A script runs at the worker that leads its first key. A script that declares no keys starts where it arrives; if the
 * first key that it touches belongs to another worker, it stops and is sent there. If its keys belong to several
 * workers, or it writes to groups that commit independently, it runs on copies of the values (distributed.h). The run
 * is abandoned when it reaches a group that has a write in flight, or that a non-speculative transaction in the same
 * append writes. The script then waits for that group, as do later commands for it (local/txn.h).
 *
 * A script whose last run changed nothing is first tried immediately, with the store set to refuse writes. If it again
 * changes nothing, it gets its reply like a read.
 */
#ifndef ND_GROUPS_SCRIPTS_ON_ROWS_H
#define ND_GROUPS_SCRIPTS_ON_ROWS_H
#include "engine/engine.h"
#include "groups/scripts/run_state.h"
#include "groups/txn/execute.h"

typedef struct sealing { /* the base timestamp and random seed for the entries of the next WAL append */
    uint64_t stamp, seed;
    bool alone; /* no group is replicated, so a script may write to several groups */
} sealing;

typedef struct rows_outcome {
    speculate_end end;
    uint32_t vshard;     /* the one that ended the run with SPECULATE_WAITS, LEAVES or LOCKED; else ND_VSHARD_NONE */
    uint32_t depends_on; /* the group whose log entry must commit before the reply is sent; ND_GROUPS_MAX if none */
    group_set touched;
} rows_outcome;

/* Runs a script, or a transaction with scripts, for the WAL append being assembled. On SPECULATE_RAN, e->script->run has
 * the reply and the writes. Later runs for the same append see the changed rows; after the last, the caller undoes them
 * with nd_store_rollback(e->store, 0). */
rows_outcome speculate_run_script(nd_engine *e, const txn_append *a, const txn *t, const sealing *now);
/* Runs the script with writes blocked, if it is likely to be read-only. Returns SPECULATE_RAN if it changed nothing. */
speculate_end speculate_try_read_only_script(nd_engine *e, const script_call *call, const dest *to);
/* Runs a script with writes blocked, to find the worker that owns the first key it touches. If that is another worker,
 * the run ends with SPECULATE_LEAVES. */
rows_outcome speculate_find_first_key_owner(nd_engine *e, const script_call *call, const dest *to);
#endif
