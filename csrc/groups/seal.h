/* seal.h: turns the waiting transactions and batches into the records of one append, and takes the log's answer. */
#ifndef ND_GROUPS_SEAL_H
#define ND_GROUPS_SEAL_H
#include "engine/engine.h"

/* cffi:begin */
nd_wal_rec *nd_engine_sealed_records(nd_engine *e);
/* Closes the pending batches of writes, puts one log record for each into nd_engine_sealed_records, and returns their
 * number. The payload pointers stay valid until the batches are applied. `alone` means that none of this worker's
 * groups is replicated, so the log accepts all records and writes them in one append. A transaction may then write to
 * several groups (txn.h). */
int nd_engine_seal_batches(nd_engine *e, uint64_t stamp, uint64_t seed, uint64_t now_us, uint32_t alone);
/* Returns 1 if the log records just built by nd_engine_seal_batches contain a command that needs disk space, and so
 * must fail when the disk is full. */
int nd_engine_sealed_needs_space(nd_engine *e);
/* Copies the term and index that the Raft log assigned to each record into the record's batch. A record with index 0
 * was refused, and its term field holds the ND_TEXT_* error for its commands. Returns the number of refused records. */
uint32_t nd_engine_on_batches_proposed(nd_engine *e, uint32_t n);
/* Fails the writes in all records from nd_engine_seal_batches with the ND_TEXT_* error, because the log refused
 * them. */
void nd_engine_refuse_sealed(nd_engine *e, uint32_t text);
/* cffi:end */

void batches_report_progress(nd_engine *e); /* see clients/progress.h */
#endif
