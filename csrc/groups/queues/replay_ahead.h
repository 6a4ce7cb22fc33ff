/* replay_ahead.h: requests the rows of log entries before they are replayed, so that the disk reads many at once. */
#ifndef ND_REPLAY_AHEAD_H
#define ND_REPLAY_AHEAD_H
#include "engine/engine.h"

/* cffi:begin */
/* Prepares the first of n > 0 records, and returns how many to replay before the next call. It changes no row, and does nothing
 * while the page cache answers all reads. */
uint32_t nd_engine_prepare_replay(nd_engine *e, const nd_wal_rec *recs, uint32_t n);
/* cffi:end */
#endif
