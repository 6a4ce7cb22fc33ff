/* group_requests.c: see group_requests.h. */
#include "groups/coordinator/group_requests.h"

#include "base/levels.h"
#include "engine/entry.h"
#include "groups/coordinator/bundles.h"
#include "groups/requests/group_steps.h"
#include "groups/txn/coordinator_state.h"
#include "groups/txn/lock_times.h"

#define GROUP_SLICES_BYTES_MAX 48000 /* so that they fit a bundle */

/* Appends the participant's step to the request's buffers. Returns false instead if it cannot be in a group step. */
typedef bool step_encoder(nd_engine *e, const dist_txn *s, const participant *p);

bool group_request_carries(dist_txn *s, const nd_due_step *step)
{
    participant *p = &s->parts[step->part];
    const bool is_carried = p->is_carried && p->last_step == step->what;
    p->is_carried &= !is_carried;
    return is_carried;
}

static bool are_in_one_group(const nd_engine *e, const participant *a, const participant *b)
{
    return nd_routing_table_lookup(e->page, a->vshard).group == nd_routing_table_lookup(e->page, b->vshard).group;
}

/* Encodes the steps of the group's participants from this one on. Those of a batch of commands are in ascending order. */
static bool join_participants(nd_engine *e, dist_txn *s, const nd_due_step *step, step_encoder *encode)
{
    participant *first = &s->parts[step->part];
    const participant *end = s->parts + s->n;
    const bool is_repeated = first->last_step == step->what;
    first->last_step = (uint8_t)step->what;
    first->group_request = 0;
    first->is_carried = false;
    e->coordinator->joined_steps.len = e->coordinator->joined_counts.len = 0;
    if (is_repeated || step->what == ND_DUE_FREE || e->level < ND_LEVEL_GROUP_STEPS || !dist_txn_batches_commands(s))
        return false;
    if (first + 1 == end || !are_in_one_group(e, first, first + 1) || !encode(e, s, first))
        return false;
    first->group_request = (uint16_t)(PART_GROUP_STEP | step->part);
    participant *p = first + 1;
    for (; p < end && are_in_one_group(e, first, p); p++)
        if (p->last_step != step->what && encode(e, s, p)) {
            p->last_step = (uint8_t)step->what;
            p->group_request = first->group_request;
            p->is_carried = true;
        }
    first->group_end = (uint16_t)(p - s->parts);
    return true;
}

static bool encode_lock(nd_engine *e, const dist_txn *s, const participant *p)
{
    uint8_t terms[TERMS_BYTES_MAX];
    nd_tx unfinished[ND_UNFINISHED_MAX];
    if (!s->by_key || p->watches.len || p->reads.len || lock_times_list_retained(e, p->vshard, unfinished))
        return false;
    const nd_arg keys = {terms + 2, lock_terms_encode(&p->keys, 0, NULL, 0, terms) - 2};
    const bool is_whole = terms[0] & TERMS_WRITES_ALL;
    if (!is_whole && (terms[0] & TERMS_USES_ALL || keys.len / 2 >= GROUP_LOCK_WHOLE))
        return false;
    group_locks_add(&e->coordinator->joined_steps, p->vshard, &keys, is_whole);
    return true;
}

bool group_request_add_locks(nd_engine *e, dist_txn *s, const nd_due_step *step, uint8_t flags)
{
    const uint8_t terms[3] = {flags, 0, 's'};
    if (!join_participants(e, s, step, encode_lock))
        return false;
    bundles_add_group_step(e, s, step,
                           (nd_arg[]){{terms, 2u + s->needs_space}, bytes_view(&e->coordinator->joined_steps)});
    return true;
}

static bool encode_slice(nd_engine *e, const dist_txn *s, const participant *p)
{
    bytes *commands = &e->coordinator->joined_steps, *counts = &e->coordinator->joined_counts;
    const size_t members = s->lacks_time ? p->counts.len / 4 : 0;
    if (!p->slice.len || commands->len + p->slice.len > GROUP_SLICES_BYTES_MAX)
        return false;
    uint8_t *narrow = bytes_reserve(counts, members + 1);
    for (size_t i = 0; i < members; i++) {
        if (get32(p->counts.ptr + 4 * i) > UINT8_MAX)
            return false;
        narrow[i] = p->counts.ptr[4 * i];
    }
    counts->len += members;
    bytes_add(commands, p->slice.ptr, p->slice.len);
    return true;
}

bool group_request_add_slices(nd_engine *e, dist_txn *s, const nd_due_step *step)
{
    const coordinator *all = e->coordinator;
    if (!join_participants(e, s, step, encode_slice))
        return false;
    bundles_add_group_step(e, s, step, (nd_arg[]){bytes_view(&all->joined_counts), bytes_view(&all->joined_steps)});
    return true;
}

bool group_request_find_participant(const dist_txn *s, const dest *to, uint32_t *part)
{
    const uint32_t first = call_participant_index(to) & ~PART_GROUP_STEP;
    for (; first < s->n && *part < s->parts[first].group_end; ++*part)
        if (s->parts[*part].group_request == call_participant_index(to) && s->parts[*part].last_step == call_kind(to))
            return true;
    return false;
}
