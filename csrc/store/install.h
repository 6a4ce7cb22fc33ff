/* install.h: the installs of store.h, for many vShards at once and with their rows sorted.
 *
 * Each store orders rows by a secret hash of its own, so the order of a cut is random for the store that installs it. Written as
 * they come, a few rows would rewrite pages all over the vShard. A run sorts many pieces first, and so writes each page once.
 * Only a vShard that spans several runs has its pages written again. store_move.c implements this.
 */
#ifndef ND_INSTALL_H
#define ND_INSTALL_H
#include "store/store.h"

/* cffi:begin */
typedef struct nd_run nd_run;

/* Whole rows for one install, as nd_vshard_export_next_chunk gives them. */
typedef struct nd_run_piece {
    nd_install *install;
    const uint8_t *rows;
    uint64_t len;
} nd_run_piece;

/* What an installed vShard must match, as reported by its cut. */
typedef struct nd_install_seal {
    nd_install *install;
    uint64_t applied_index, count, hash;
} nd_install_seal;

/* The three calls of a run may come from another thread than the loop's. The pieces and their installs, all of one store, are lent
 * until nd_install_run_close. Installs of a run that has failed or was closed early can only be aborted.
 * Returns 0, -EBADMSG for a malformed row, or -ENOMEM. */
int nd_install_run_open(const nd_run_piece *pieces, uint32_t n, nd_run **out);
/* Writes the next rows in one synced transaction. Returns 1 if more are left, 0 if none is, or -errno. */
int nd_install_run_write(nd_run *run);
void nd_install_run_close(nd_run *run);

/* nd_install_commit for n >= 1 installs in one transaction, in three calls that return 0 or -errno: all switch, or none.
 * Until the end, reads find the old rows, no checkpoint may begin, and nothing may be applied to these vShards. */
int nd_installs_commit_begin(const nd_install_seal *seals, uint32_t n);
/* The synced transaction, if the beginning has succeeded. It may come from another thread. The group's `header`, unless it is
 * NULL, shares the transaction. No vShard of that group may remain below its index. */
int nd_installs_commit_write(const nd_install_seal *seals, uint32_t n, const nd_store_group *header);
/* Takes the result of the last call, and frees the installs in every case. */
int nd_installs_commit_end(const nd_install_seal *seals, uint32_t n, int rc);
/* nd_install_abort for n >= 1 installs in one transaction; the rest of each seal is ignored. */
void nd_installs_abort(const nd_install_seal *seals, uint32_t n);
/* cffi:end */
#endif
