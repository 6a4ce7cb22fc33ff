/* reconnaissance.h: finds all the keys and pages that a batch of scripts needs, in one run (distributed.h).
 *
 * An ordinary run goes on as if a missing key were empty, so a script that needs each value to continue reveals one key
 * per run. A reconnaissance run is suspended instead, until the value has been read. These reads are not logged, and
 * pass all locks, so the result is only a prediction: the batch then locks the keys and runs again. It keeps its earlier
 * locks meanwhile, so the queue or counter from which a script takes its names does not change.
 *
 * The run has its own interpreter, key cache and stack, and the worker serves others while it is suspended. It has the
 * batch's time and random numbers, and no effect. After any failure it ends with what it has found.
 */
#ifndef ND_GROUPS_SCRIPTS_RECONNAISSANCE_H
#define ND_GROUPS_SCRIPTS_RECONNAISSANCE_H
#include "groups/txn/participants.h"

typedef struct reconnaissance reconnaissance;

/* Prepares the run for a batch that holds its locks. Returns NULL below the apply level, or for lack of memory. */
reconnaissance *reconnaissance_new(nd_engine *e, dist_txn *s);
/* Continues the run. Returns true when it is over. It has then added the keys that it found to the batch, and the pages
 * to those that the batch's partial copies want. */
bool reconnaissance_advance(reconnaissance *r);
/* Takes the reply to a request of the kind ASK_RECONNAISSANCE. Here and in reconnaissance_free, `r` may be NULL. */
void reconnaissance_on_reply(reconnaissance *r, const dest *to, const uint8_t *p, size_t n);
void reconnaissance_free(reconnaissance *r);
#endif
