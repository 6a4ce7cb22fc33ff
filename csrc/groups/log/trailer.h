/* trailer.h: the end of a log entry, which says for which of its commands the replicas keep receipts (receipts.h).
 *
 * An entry with the flag ND_ENTRY_TRAILER ends with its items, in the order of their commands; a u32 that is added to
 * their indexes; and the u32 size of the items. An item has u64 tag, u32 index of a command, u8 kind, u8 RESP version:
 *
 *   c   The receipt is the reply of that command.
 *   t   u32 n follows. The receipt has the results of n commands from there on: a transaction, with its reads.
 *   g   u32 length and the reply follow, as a script has run before it is logged. Length 0: the reply is too large.
 */
#ifndef ND_GROUPS_LOG_TRAILER_H
#define ND_GROUPS_LOG_TRAILER_H
#include "groups/log/receipts.h"

#define ND_ENTRY_TRAILER 2
#define LOGGED_REPLY_BYTES_MAX 1048576

void trailer_add_command(bytes *items, uint64_t tag, uint8_t resp, uint32_t index);
void trailer_add_transaction(bytes *items, uint64_t tag, uint8_t resp, uint32_t index, uint32_t n);
void trailer_add_reply(bytes *items, uint64_t tag, uint32_t index, const nd_arg *reply);
/* Ends an entry with the items, whose indexes do not count its first `inserted` commands. */
void trailer_append(bytes *entry, const bytes *items, uint32_t inserted);
/* Returns the encoded commands of an entry, or NULL bytes if its trailer does not fit. */
nd_arg entry_commands(const uint8_t *entry, size_t len);

typedef struct trailer_walk { /* follows the commands of an entry while they are applied */
    nd_arg items;             /* those that are left */
    uint32_t inserted;
    bytes results; /* of the current transaction: {u16 vShard, u32 length, reply} */
    bool has_lost_results;
} trailer_walk;

/* Returns false if the trailer is malformed. An entry without one gives an empty walk. */
bool trailer_begin_walk(trailer_walk *w, const uint8_t *entry, size_t len);
/* Returns the RESP version in which the reply of the entry's next command is wanted, or 0 if it is not. */
uint8_t trailer_wanted_version(nd_engine *e, const group *g, trailer_walk *w, uint32_t index);
/* Takes that reply, which is empty if the rows had the command already. `is_void`: the command has had no effect, and
 * gets no receipt of its own. */
void trailer_take_reply(nd_engine *e, const group *g, trailer_walk *w, uint32_t index, uint32_t vshard,
                        const nd_arg *reply, bool is_void);
void trailer_end_walk(nd_engine *e, const group *g, trailer_walk *w);
#endif
