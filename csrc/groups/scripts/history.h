/* history.h: what each script has recently done, from which its next run is predicted.
 *
 * A wrong prediction only costs time, so scripts whose hashes collide share a history.
 */
#ifndef ND_GROUPS_SCRIPTS_HISTORY_H
#define ND_GROUPS_SCRIPTS_HISTORY_H
#include "engine/entry.h"
#include "lua/vm.h"

#define SCRIPT_HISTORIES 4096

typedef struct script_history {
    /* Its last run on the rows (on_rows.h): */
    bool was_read_only;   /* changed nothing */
    bool was_distributed; /* needed the coordinator */
    /* For how many more calls it is expected to do again what it recently did: */
    uint8_t undeclared;  /* it used a key that it had not declared (distributed.h) */
    uint8_t unpredicted; /* it used a key that the dry run had not found */
    uint8_t disruptive;  /* it was slow, fetched pages, published or failed, and so would delay unrelated scripts */
    uint8_t reading;     /* it read keys of other workers or nodes without locks (optimistic.h) */
    uint8_t locking;     /* it needed locks */
    uint8_t failures;    /* the number of optimistic attempts in a row that ended so; each doubles `locking` */
} script_history;

static inline uint32_t history_index(const nd_script *script) { return get16(script->sha) % SCRIPT_HISTORIES; }
#endif
