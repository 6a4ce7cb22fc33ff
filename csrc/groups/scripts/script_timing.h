/* script_timing.h: charges a script's time, and logs a slow one (txn/timing.h). */
#ifndef ND_GROUPS_SCRIPTS_SCRIPT_TIMING_H
#define ND_GROUPS_SCRIPTS_SCRIPT_TIMING_H
#include "engine/engine.h"
#include "groups/txn/timing.h"

/* Returns the run's time. A run that will be repeated costs time too, but is not `final`, and is not logged as slow. */
uint64_t timing_end_script(nd_engine *e, const timing_start *start, size_t reply_bytes, bool final);
#endif
