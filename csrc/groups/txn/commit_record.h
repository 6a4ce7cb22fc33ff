/* commit_record.h: a transaction's commit record, of which its participants' slices are views.
 *
 * For each participant, the record has a u16 vShard, u16 RECORD_* flags, a u32 length, and so many bytes of commands, as
 * in a log entry. The participants are in any order. With RECORD_SPANS, one header serves several participants: those
 * that its commands name, which are in ascending order.
 */
#ifndef ND_GROUPS_TXN_COMMIT_RECORD_H
#define ND_GROUPS_TXN_COMMIT_RECORD_H
#include "groups/txn/participants.h"

#define RECORD_EARLY 1       /* the record was logged before all locks were held */
#define RECORD_LACKS_TIME 2  /* an early record whose slices must be sent with the latest time of the locks */
#define RECORD_CONDITIONAL 4 /* an early record that commits only if no lock is void */
#define RECORD_SPANS 8

/* Builds the record of a batch of commands from its members' shares. The members have the same order in all slices.
 * Returns whether any slice has a command. */
bool commit_record_from_shares(const nd_engine *e, dist_txn *s);
void commit_record_from_participants(dist_txn *s); /* builds any other record, from the participants' `commands` */
/* Adopts a stored record, and creates its participants. Returns its flags. */
uint32_t commit_record_adopt(dist_txn *s, uint8_t *record, size_t len);
/* Appends the command that begins a batch's slice, and so gives it this time. Returns the room for its last argument,
 * which is the number of commands of each member, as u32 values. */
uint8_t *slice_append_time(const nd_engine *e, bytes *slice, uint16_t vshard, const nd_arg *time, uint32_t counts_len);
#endif
