/* shares.h: divides a transaction into shares, one for each vShard with commands, and merges their results.
 *
 * Shares name no worker or group, and the coordinator handles them without decoding a command. They are encoded in
 * ascending order of their vShards (little-endian, unaligned):
 *
 *   u16 number of shares, u16 1 if a command needs space, and then for each share:
 *   u16 vShard, u32 number of commands, u32 number of keys, u32 size of the commands,
 *   for each key a u32 with its key_hash and the SHARE_KEY_* flags, and the commands, as in a log entry
 *
 * Their results are the byte SHARE_RESULTS, and then, share by share, each command's reply after its u32 length.
 */
#ifndef ND_GROUPS_TXN_SHARES_H
#define ND_GROUPS_TXN_SHARES_H
#include "groups/requests/encoding.h"
#include "groups/rows/key_sets.h"

#define SHARE_KEY_WRITTEN 0x10000u
#define SHARE_KEY_ANY 0x20000u /* it stands for every key of the vShard */
#define SHARE_RESULTS 'd'

typedef struct member_share { /* a transaction's part of one participant */
    uint16_t vshard;
    uint16_t part;     /* index of the participant in the transaction's current batch */
    uint32_t commands; /* how many of the slice's commands are the transaction's */
    nd_arg keys, encoded;
} member_share;

/* Appends the shares of a transaction in which each command divides by vShard. Watched keys are not in them.
 * Returns false instead if the shares' commands would have more than size_max bytes. */
bool shares_divide(nd_engine *e, const txn_request *ask, uint32_t size_max, bytes *out);
/* Whether the command is one that clients or sidecars put into transactions. */
static inline bool share_may_have_command(const nd_engine *e, const nd_cmdrow *row)
{
    return (row->flags & (ND_CMD_INTERNAL | ND_CMD_SIDECAR)) != ND_CMD_INTERNAL || row == e->empty_row;
}
/* Checks the shares of another node. A slice that was refused after the commit would keep its lock for ever. */
bool shares_are_well_formed(nd_engine *e, const nd_arg *encoded);
uint32_t shares_count(const nd_arg *encoded);
void shares_decode(const nd_arg *encoded, member_share *shares); /* they point into `encoded` */
bool shares_need_space(const nd_arg *encoded);
void share_add_keys_to_lock(const member_share *h, requested_keys *k);
void share_add_written_keys(const member_share *h, write_set *w);

/* Builds the reply to the undivided request `ask` in e->reply, from the results of its shares, which must not be in that
 * buffer. Commands without keys run here. */
void shares_merge_results(nd_engine *e, const txn_request *ask, const nd_arg *results, const dest *to);
#endif
