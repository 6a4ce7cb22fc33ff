/* element_move.h: commands on two keys in different vShards that do not need whole values: LMOVE, RPOPLPUSH, SMOVE
 * and the blocking variants, which move one element, and rules between time series (series_rules.h).
 *
 * Queues move elements constantly, between lists of any length. So only the element is read, and each key gets its own
 * command. If one WAL append can carry both commands, the move needs no locks: it runs as a script would
 * (scripts/multikey.h), and the log gets an ordinary pop and push.
 */
#ifndef ND_GROUPS_TXN_ELEMENT_MOVE_H
#define ND_GROUPS_TXN_ELEMENT_MOVE_H
#include "groups/requests/request.h"

typedef struct element_move { /* a parsed move or rule command; the nd_args point into its arguments */
    nd_arg from, to, member;
    bool of_list, from_left, to_left;
    const nd_cmdrow *rule; /* TS.CREATERULE or TS.DELETERULE; NULL for an element move */
    nd_arg rest[4];        /* the rule command's arguments after its two keys */
    uint32_t n_rest;
} element_move;

/* Whether the command is a well-formed element move (such as LMOVE), TS.CREATERULE or TS.DELETERULE. If so, fills in
 * *m. */
bool element_move_parse(const command *c, element_move *m);
/* Whether the command moves an element of a list or set between vShards. */
bool is_cross_vshard_list_or_set_move(const command *c);
/* Appends the reads that the move needs from the source's and the destination's vShards, encoded as in a log entry. A
 * list move reads the element that is next after `skipped` others. */
void element_move_add_reads(const nd_engine *e, const element_move *m, uint32_t skipped, bytes *from, bytes *to);
/* Computes the move's writes from the length-prefixed replies to element_move_add_reads's reads. Puts the client's reply in
 * e->reply, and appends the source's writes to `take` and the destination's to `give`. Returns false if there is
 * nothing to write. */
bool element_move_compute_writes(nd_engine *e, const element_move *m, const bytes *from, const bytes *to, bytes *take,
                                 bytes *give);

typedef struct move_inputs { /* the replies to a list or set move's reads */
    nd_arg source_type, target_type;
    nd_arg found; /* the reply to LINDEX or SISMEMBER */
} move_inputs;

/* Like element_move_compute_writes, for a list or set move whose replies are at hand. */
bool element_move_plan_list_or_set_writes(nd_engine *e, const element_move *m, const move_inputs *in, bytes *take,
                                          bytes *give);
#endif
