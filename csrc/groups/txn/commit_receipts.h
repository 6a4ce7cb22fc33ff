/* commit_receipts.h: the receipts of distributed transactions (log/receipts.h).
 *
 * Their replies are known only when all slices are applied, perhaps under another coordinator. So the commit record's
 * command (nd.order) has a last argument that lists the members, and the replicas of group 0 remember that list until
 * the record is deleted. The deleting command (nd.settled) says that the record is revoked, or has the members'
 * results. Only then do the members get receipts, and until then questions about them wait.
 *
 * A list is a u8 and the members. The u8 is the RESP version of the slices' results, or in nd.settled one of SETTLED_*.
 * A member has u64 tag or 0, u8 receipt_form, u16 number of shares, u32 length of its reply; for each share a u16
 * vShard and u32 number of commands; and its reply or results. Members have the same order in all slices, so a
 * coordinator that knows no request can deal out the results.
 */
#ifndef ND_GROUPS_TXN_COMMIT_RECEIPTS_H
#define ND_GROUPS_TXN_COMMIT_RECEIPTS_H
#include "groups/txn/participants.h"

/* Builds s->receipts for this attempt's commit record, and gives tags to the members of this node's clients. It stays
 * empty if there are no receipts to keep. */
void commit_receipts_list_members(nd_engine *e, dist_txn *s);
void commit_receipts_inherit(nd_engine *e, dist_txn *s); /* takes the list of a former coordinator's transaction */
/* Replaces the list by the argument for nd.settled. Call when all slices are applied, before any result is used. */
void commit_receipts_add_results(nd_engine *e, dist_txn *s);
nd_arg commit_receipts_of_settlement(const dist_txn *s); /* returns that argument, which is empty if there is none */

void commit_receipts_apply(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
void commit_receipts_forget(nd_engine *e); /* call when the rows of group 0 are replaced */
#endif
