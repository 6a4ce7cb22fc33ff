/* fast_path.c: see fast_path.h. */
#include "raft/fast_path.h"

#include <string.h>

typedef struct held {
    nd_fast_path_state state;
    uint32_t *sizes; /* sizes of the entries forgotten + 1 .. state.last */
    uint64_t forgotten;
    uint32_t sizes_cap;
    uint64_t uncommitted; /* bytes of the entries commit + 1 .. last */
    uint64_t full;        /* the turn in which the limit on uncommitted bytes was hit; it accepts no further entries */
    bool busy;            /* the group is in the `busy` list: commits or messages may be pending */
    bool writing;         /* the group is in the `writing` list: some entries are not durable */
} held;

typedef struct list {
    uint32_t n;
    uint32_t groups[ND_GROUPS_MAX];
} list;

struct nd_fast_path {
    nd_fast_path_limits limits;
    held *groups[ND_GROUPS_MAX];
    list busy, writing;
};

nd_fast_path *nd_fast_path_new(const nd_fast_path_limits *limits)
{
    ND_ASSERT(limits->flights <= ND_FAST_PATH_FLIGHTS);
    nd_fast_path *s = calloc(1, sizeof *s);
    if (s)
        s->limits = *limits;
    return s;
}

void nd_fast_path_free(nd_fast_path *s)
{
    for (uint32_t group = 0; s && group < ND_GROUPS_MAX; group++)
        if (s->groups[group])
            nd_fast_path_release(s, group);
    free(s);
}

/* ---- held groups ---- */

static held *find_group(const nd_fast_path *s, uint32_t group)
{
    return group < ND_GROUPS_MAX ? s->groups[group] : NULL;
}

bool nd_fast_path_has_work(const nd_fast_path *s) { return s->busy.n > 0; }

static void add_to_busy_list(nd_fast_path *s, held *h)
{
    h->state.changes++;
    if (!h->busy)
        s->busy.groups[s->busy.n++] = h->state.group;
    h->busy = true;
}

static void add_to_writing_list(nd_fast_path *s, held *h)
{
    if (!h->writing)
        s->writing.groups[s->writing.n++] = h->state.group;
    h->writing = true;
}

static void list_remove(list *l, uint32_t group)
{
    for (uint32_t i = 0; i < l->n; i++)
        if (l->groups[i] == group) {
            l->groups[i] = l->groups[--l->n];
            return;
        }
}

static uint32_t entry_size(const held *h, uint64_t index) { return h->sizes[index - h->forgotten - 1]; }

static uint64_t sum_entry_sizes(const held *h, uint64_t after, uint64_t last)
{
    uint64_t total = 0;
    for (uint64_t index = after + 1; index <= last; index++)
        total += entry_size(h, index);
    return total;
}

static void add_entry_sizes(held *h, const uint32_t *sizes, uint64_t n)
{
    uint64_t have = h->state.last - h->forgotten;
    ND_ASSERT(have + n < UINT32_MAX);
    if (have + n > h->sizes_cap) {
        h->sizes_cap = (uint32_t)(have + n) * 2 + 62;
        h->sizes = realloc(h->sizes, h->sizes_cap * sizeof *h->sizes);
        ND_ASSERT(h->sizes);
    }
    for (uint64_t i = 0; i < n; i++) {
        h->sizes[have + i] = sizes[i];
        h->uncommitted += sizes[i];
    }
    h->state.last += n;
}

void nd_fast_path_adopt_group(nd_fast_path *s, const nd_fast_path_state *state, const uint32_t *sizes)
{
    ND_ASSERT(state->group < ND_GROUPS_MAX && !s->groups[state->group]);
    ND_ASSERT(state->members_n <= ND_FAST_PATH_MEMBERS && state->turns_n <= ND_FAST_PATH_TURNS);
    ND_ASSERT(state->delivered <= state->commit && state->commit <= state->last && state->durable <= state->last);
    held *h = calloc(1, sizeof *h);
    ND_ASSERT(h);
    h->state = *state;
    h->state.last = h->forgotten = state->commit;
    add_entry_sizes(h, sizes, state->last - state->commit);
    s->groups[state->group] = h;
    add_to_busy_list(s, h);
    if (state->turns_n)
        add_to_writing_list(s, h);
}

const nd_fast_path_state *nd_fast_path_get_state(const nd_fast_path *s, uint32_t group)
{
    const held *h = find_group(s, group);
    return h ? &h->state : NULL;
}

const uint32_t *nd_fast_path_entry_sizes(const nd_fast_path *s, uint32_t group, uint64_t first)
{
    const held *h = find_group(s, group);
    ND_ASSERT(h && first > h->forgotten);
    return h->sizes + (first - h->forgotten - 1);
}

void nd_fast_path_drop_entry_sizes(nd_fast_path *s, uint32_t group, uint64_t index)
{
    held *h = find_group(s, group);
    ND_ASSERT(h);
    if (index > h->state.commit)
        index = h->state.commit;
    for (uint32_t i = 0; i < h->state.members_n; i++)
        if (h->state.members[i].reachable && index >= h->state.members[i].next)
            index = h->state.members[i].next - 1;
    if (index <= h->forgotten)
        return;
    memmove(h->sizes, h->sizes + (index - h->forgotten), (h->state.last - index) * sizeof *h->sizes);
    h->forgotten = index;
}

void nd_fast_path_release(nd_fast_path *s, uint32_t group)
{
    held *h = find_group(s, group);
    ND_ASSERT(h);
    if (h->busy)
        list_remove(&s->busy, group);
    if (h->writing)
        list_remove(&s->writing, group);
    free(h->sizes);
    free(h);
    s->groups[group] = NULL;
}

/* ---- commits ---- */

static void commit_to(nd_fast_path *s, held *h, uint64_t index)
{
    if (index <= h->state.commit)
        return;
    h->uncommitted -= sum_entry_sizes(h, h->state.commit, index);
    h->state.commit = index;
    add_to_busy_list(s, h);
}

/* Returns the highest index that is durable on a majority, as nodedb_node/raft/quorum.py defines it. */
static uint64_t majority_index(const nd_fast_path_state *state)
{
    uint64_t have[ND_FAST_PATH_MEMBERS + 1] = {state->durable};
    uint32_t n = 1;
    for (uint32_t i = 0; i < state->members_n; i++) {
        if (!state->members[i].votes)
            continue;
        uint32_t at = n++;
        for (; at && have[at - 1] > state->members[i].match; at--)
            have[at] = have[at - 1];
        have[at] = state->members[i].match;
    }
    return have[(n - 1) / 2];
}

static void record_pending_sync(nd_fast_path *s, held *h, uint64_t turn, uint64_t request)
{
    nd_fast_path_state *state = &h->state;
    /* If the array is full, merge with the newest item, whose entries then count as durable with this later turn. */
    if (!state->turns_n || (state->turns[state->turns_n - 1].turn != turn && state->turns_n < ND_FAST_PATH_TURNS))
        state->turns_n++;
    state->turns[state->turns_n - 1] = (nd_fast_path_turn){turn, state->last, request};
    add_to_writing_list(s, h);
}

void nd_fast_path_mark_durable(nd_fast_path *s, uint64_t turn)
{
    for (uint32_t i = 0; i < s->writing.n;) {
        held *h = s->groups[s->writing.groups[i]];
        nd_fast_path_state *state = &h->state;
        uint32_t done = 0;
        while (done < state->turns_n && state->turns[done].turn <= turn)
            done++;
        if (done) {
            state->durable = state->turns[done - 1].last;
            if (state->turns[done - 1].request)
                state->owed = state->turns[done - 1].request;
            state->turns_n -= done;
            memmove(state->turns, state->turns + done, state->turns_n * sizeof *state->turns);
            if (state->leads)
                commit_to(s, h, majority_index(state));
            add_to_busy_list(s, h);
        }
        if (state->turns_n) {
            i++;
        } else {
            h->writing = false;
            s->writing.groups[i] = s->writing.groups[--s->writing.n];
        }
    }
}

static uint64_t last_applicable_index(const nd_fast_path_state *state)
{
    return state->commit < state->durable ? state->commit : state->durable;
}

uint32_t nd_fast_path_take_committed_ranges(nd_fast_path *s, nd_commit *out)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < s->busy.n; i++) {
        nd_fast_path_state *state = &s->groups[s->busy.groups[i]]->state;
        uint64_t last = last_applicable_index(state);
        if (last > state->delivered) {
            out[n++] = (nd_commit){state->group, state->delivered + 1, last};
            state->delivered = last;
            state->changes++;
        }
    }
    return n;
}

/* ---- proposals and incoming messages ---- */

bool nd_fast_path_can_propose_bytes(const nd_fast_path *s, uint32_t group, uint64_t bytes, uint64_t turn)
{
    const held *h = find_group(s, group);
    return h && h->state.leads && h->full != turn && h->uncommitted + bytes <= s->limits.uncommitted_bytes;
}

uint32_t nd_fast_path_propose(nd_fast_path *s, nd_wal_rec *recs, uint32_t n, uint64_t turn, uint32_t *left)
{
    uint32_t left_n = 0;
    for (uint32_t i = 0; i < n; i++) {
        held *h = find_group(s, recs[i].group);
        if (h && h->uncommitted && h->uncommitted + recs[i].len > s->limits.uncommitted_bytes)
            h->full = turn;
        if (!h || !h->state.leads || h->full == turn) {
            left[left_n++] = i;
            continue;
        }
        add_entry_sizes(h, &recs[i].len, 1);
        record_pending_sync(s, h, turn, 0);
        recs[i].index = h->state.last;
        recs[i].term = h->state.term;
        add_to_busy_list(s, h);
    }
    return left_n;
}

static bool handle_append(nd_fast_path *s, held *h, const nd_fast_path_msg *m, const uint32_t *sizes, uint64_t turn)
{
    nd_fast_path_state *state = &h->state;
    bool from_leader = !state->leads && m->peer == state->leader && m->sender_replica == state->leader_replica;
    if (!from_leader || m->prev != state->last || m->acked > state->last || m->last - m->prev != m->entries ||
        !m->request)
        return false;
    if (m->entries) {
        add_entry_sizes(h, sizes, m->entries);
        record_pending_sync(s, h, turn, m->request);
    } else if (state->turns_n) {
        state->turns[state->turns_n - 1].request = m->request;
    } else {
        state->owed = m->request;
    }
    commit_to(s, h, m->commit < state->last ? m->commit : state->last);
    add_to_busy_list(s, h);
    return true;
}

static nd_fast_path_member *find_member(nd_fast_path_state *state, uint32_t node)
{
    for (uint32_t i = 0; i < state->members_n; i++)
        if (state->members[i].node == node)
            return &state->members[i];
    return NULL;
}

/* A reply also acknowledges all earlier appends. */
static void acknowledge_appends(nd_fast_path_member *member, uint64_t request, uint64_t now_us)
{
    uint32_t n = 0;
    for (; n < member->flights_n && member->flights[n].request <= request; n++) {
        member->flight_bytes -= member->flights[n].bytes;
        if (member->flights[n].sent_us > member->contact_us)
            member->contact_us = member->flights[n].sent_us;
        member->moved_us = now_us;
    }
    member->flights_n -= n;
    memmove(member->flights, member->flights + n, member->flights_n * sizeof *member->flights);
}

static bool handle_append_reply(nd_fast_path *s, held *h, const nd_fast_path_msg *m, uint64_t now_us)
{
    nd_fast_path_state *state = &h->state;
    nd_fast_path_member *member = state->leads ? find_member(state, m->peer) : NULL;
    if (!member || !member->reachable || member->replica != m->sender_replica || m->last > state->last ||
        m->request <= member->request_floor || m->request > member->request)
        return false;
    acknowledge_appends(member, m->request, now_us);
    if (m->last > member->match) {
        member->match = m->last;
        if (m->last > member->acked)
            member->acked = m->last;
        if (member->next <= m->last)
            member->next = m->last + 1;
        commit_to(s, h, majority_index(state));
    }
    add_to_busy_list(s, h); /* the reply may have made room for more appends */
    return true;
}

bool nd_fast_path_handle_message(nd_fast_path *s, const nd_fast_path_msg *m, const uint32_t *sizes, uint64_t turn,
                                 uint64_t now_us)
{
    held *h = find_group(s, m->group);
    if (!h || m->term != h->state.term || m->receiver_replica != h->state.replica)
        return false;
    return m->kind == ND_FAST_PATH_APPEND ? handle_append(s, h, m, sizes, turn) : handle_append_reply(s, h, m, now_us);
}

/* ---- outgoing messages ---- */

static nd_fast_path_msg message_header(const nd_fast_path_state *state, uint32_t kind, uint32_t peer, uint64_t replica)
{
    return (nd_fast_path_msg){.group = state->group,
                              .kind = kind,
                              .peer = peer,
                              .sender_replica = state->replica,
                              .receiver_replica = replica,
                              .term = state->term};
}

static void record_in_flight(nd_fast_path *s, held *h, nd_fast_path_member *member, uint64_t now_us,
                             nd_fast_path_msg *out)
{
    nd_fast_path_state *state = &h->state;
    uint64_t last = member->next - 1, bytes = 0;
    state->changes++;
    while (last < state->last && (last < member->next || bytes + entry_size(h, last + 1) <= s->limits.batch_bytes))
        bytes += entry_size(h, ++last);
    *out = message_header(state, ND_FAST_PATH_APPEND, member->node, member->replica);
    out->entries = (uint32_t)(last + 1 - member->next);
    out->request = ++member->request;
    out->prev = member->next - 1;
    out->last = last;
    out->commit = state->commit;
    out->acked = member->acked;
    if (!member->flights_n)
        member->moved_us = now_us;
    member->flights[member->flights_n++] = (nd_fast_path_flight){member->request, bytes, now_us};
    member->flight_bytes += bytes;
    member->next = last + 1;
    member->commit_sent = state->commit < last ? state->commit : last;
}

static bool can_send_append(const nd_fast_path *s, const nd_fast_path_member *member)
{
    return !member->flights_n ||
           (member->flights_n < s->limits.flights && member->flight_bytes < s->limits.flight_bytes);
}

/* Whether the member has yet to learn that entries sent to it are committed. */
static bool lacks_commit_index(const nd_fast_path_state *state, const nd_fast_path_member *member)
{
    return member->reachable && member->commit_sent < state->commit && member->commit_sent + 1 < member->next;
}

uint32_t nd_fast_path_next_messages(nd_fast_path *s, uint32_t peer, uint64_t now_us, nd_fast_path_msg *out,
                                    uint32_t cap, uint32_t *answers)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < s->busy.n && n < cap; i++) {
        nd_fast_path_state *state = &s->groups[s->busy.groups[i]]->state;
        if (!state->owed || state->leader != peer)
            continue;
        out[n] = message_header(state, ND_FAST_PATH_ANSWER, peer, state->leader_replica);
        out[n].request = state->owed;
        out[n++].last = state->durable;
        state->owed = 0;
    }
    *answers = n;
    for (uint32_t i = 0; i < s->busy.n && n < cap; i++) {
        held *h = s->groups[s->busy.groups[i]];
        nd_fast_path_member *member = h->state.leads ? find_member(&h->state, peer) : NULL;
        if (!member || !member->reachable)
            continue;
        while (n < cap && member->next <= h->state.last && can_send_append(s, member))
            record_in_flight(s, h, member, now_us, &out[n++]);
        if (n < cap && h->state.news_us && h->state.news_us <= now_us && lacks_commit_index(&h->state, member) &&
            can_send_append(s, member))
            record_in_flight(s, h, member, now_us, &out[n++]);
    }
    return n;
}

/* The commit index travels with the next entries, or alone after a delay if there are none. */
static void schedule_commit_notice(const nd_fast_path *s, nd_fast_path_state *state, uint64_t now_us)
{
    bool lacks = false;
    for (uint32_t i = 0; i < state->members_n; i++)
        lacks |= lacks_commit_index(state, &state->members[i]);
    if (!lacks)
        state->news_us = 0;
    else if (state->news_us <= now_us)
        state->news_us = now_us + s->limits.news_us;
}

void nd_fast_path_hurry_commit_notices(nd_fast_path *s)
{
    for (uint32_t group = 0; group < ND_GROUPS_MAX; group++) {
        held *h = s->groups[group];
        if (h && h->state.leads && (h->state.news_us || h->busy)) {
            h->state.news_us = 1;
            add_to_busy_list(s, h);
        }
    }
}

void nd_fast_path_on_messages_sent(nd_fast_path *s, uint64_t now_us)
{
    uint32_t kept = 0;
    for (uint32_t i = 0; i < s->busy.n; i++) {
        held *h = s->groups[s->busy.groups[i]];
        schedule_commit_notice(s, &h->state, now_us);
        h->busy = last_applicable_index(&h->state) > h->state.delivered;
        if (h->busy)
            s->busy.groups[kept++] = h->state.group;
    }
    s->busy.n = kept;
}

/* ---- time ---- */

static uint64_t reply_deadline(const nd_fast_path *s, const nd_fast_path_state *state)
{
    uint64_t due_us = UINT64_MAX;
    for (uint32_t i = 0; i < state->members_n; i++) {
        const nd_fast_path_member *member = &state->members[i];
        if (member->reachable && member->flights_n && member->moved_us + s->limits.answer_us < due_us)
            due_us = member->moved_us + s->limits.answer_us;
    }
    return due_us;
}

uint64_t nd_fast_path_next_deadline(const nd_fast_path *s)
{
    uint64_t due_us = UINT64_MAX;
    for (uint32_t group = 0; group < ND_GROUPS_MAX; group++) {
        const held *h = s->groups[group];
        if (!h)
            continue;
        uint64_t answer_us = reply_deadline(s, &h->state);
        if (answer_us < due_us)
            due_us = answer_us;
        if (h->state.news_us && h->state.news_us < due_us)
            due_us = h->state.news_us;
    }
    return due_us;
}

uint32_t nd_fast_path_tick(nd_fast_path *s, uint64_t now_us, uint32_t *groups)
{
    uint32_t n = 0;
    for (uint32_t group = 0; group < ND_GROUPS_MAX; group++) {
        held *h = s->groups[group];
        if (h && h->state.news_us && h->state.news_us <= now_us)
            add_to_busy_list(s, h);
        if (h && reply_deadline(s, &h->state) <= now_us)
            groups[n++] = group;
    }
    return n;
}
