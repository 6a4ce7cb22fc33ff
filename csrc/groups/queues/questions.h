/* questions.h: a leader's answers to nodes that ask what became of their forwarded writes (forward.h).
 *
 * The question `nd.receipt about` has the write's u64 tag, and the u32 term that the write named. The answer is final:
 *
 *   - A write is logged only in the term that it names, and only by the group to which it was sent.
 *   - A question closes its tag, and the sender's earlier ones, so a write that still waits somewhere is never logged.
 *   - The leader answers under its lease, once it has applied all that it had collected when the question came.
 *   - The coordinator checks the tag when a transaction begins, and answers when that is over (txn/commit_receipts.h).
 *
 * The answer is an enum receipt_form and the receipt's bytes. After RECEIPT_NONE follows the u64 number of microseconds
 * for which the receipts are complete.
 */
#ifndef ND_GROUPS_QUEUES_QUESTIONS_H
#define ND_GROUPS_QUEUES_QUESTIONS_H
#include "groups/requests/request.h"

#define QUESTION_BYTES 12

typedef struct question_list {
    struct question *first, **end;
    struct closed_tags *closed;
    uint32_t closed_n;
} question_list;

/* Takes a question for a group that this worker leads. Returns false for any other command. */
bool questions_handle_request(nd_engine *e, const vshard_request *req);
void questions_answer(nd_engine *e); /* answers those that need wait no longer; call after commands and commits */
void questions_free(nd_engine *e);
bool tag_is_open(const nd_engine *e, const dest *to);

/* Whether a write may enter the log now. If not, it goes back to its sender (forward_reply_leadership_lost). */
static inline bool may_log_request(const nd_engine *e, const dest *to) { return !to->tag || tag_is_open(e, to); }
#endif
