/* lock_table.c: see lock_table.h. */
#include "groups/queues/lock_table.h"

#include "base/clock.h"
#include "base/database.h"
#include "clients/progress.h"
#include "engine/disturb.h"

void locks_init(nd_engine *e)
{
    locks *k = e->locks;
    k->v = calloc(ND_VSHARDS, sizeof *k->v);
    k->changes = calloc(ND_VSHARDS, sizeof *k->changes);
    k->foreign = calloc(ND_VSHARDS, sizeof *k->foreign);
    k->barriers = calloc(ND_GROUPS_MAX, sizeof *k->barriers);
    k->terms = calloc(ND_GROUPS_MAX, sizeof *k->terms);
    k->quiet_ns = calloc(ND_VSHARDS, sizeof *k->quiet_ns);
    k->swept_ms = calloc(ND_VSHARDS, sizeof *k->swept_ms);
    k->by_key = calloc(KEY_COUNTERS, sizeof *k->by_key);
    k->unkeyed = calloc(ND_VSHARDS, sizeof *k->unkeyed);
    ND_ASSERT(k->v && k->changes && k->foreign && k->barriers && k->terms && k->quiet_ns && k->swept_ms && k->by_key &&
              k->unkeyed);
    const uint64_t now_ns = nd_clock_ns(CLOCK_MONOTONIC);
    for (uint32_t v = 0; v < ND_VSHARDS; v++)
        k->quiet_ns[v] = now_ns;
}

void locks_free(nd_engine *e)
{
    locks *k = e->locks;
    for (uint32_t v = 0; k->v && v < ND_VSHARDS; v++)
        while (k->v[v].first) {
            deferred_cmd *next = k->v[v].first->next;
            free(k->v[v].first);
            k->v[v].first = next;
        }
    free(k->v);
    free(k->changes);
    free(k->by_key);
    free(k->unkeyed);
    free(k->foreign);
    free(k->barriers);
    free(k->terms);
    free(k->quiet_ns);
    free(k->swept_ms);
    free(k->written.v);
    free(k->ended.v);
    free(k->taken.p);
}

void locks_bump_change_counters(nd_engine *e, uint32_t vshard)
{
    e->locks->changes[vshard]++;
    e->locks->unkeyed[vshard]++;
    e->locks->foreign[vshard]++;
}

static bool is_locked(const vshard_lock *v) { return v->state != STATE_UNLOCKED || v->is_stalled; }
static bool is_locked_or_has_waiters(const vshard_lock *v) { return is_locked(v) || v->first; }

void set_lock_state(nd_engine *e, uint32_t vshard, int state)
{
    vshard_lock *v = &e->locks->v[vshard];
    bool before = is_locked_or_has_waiters(v);
    v->state = state;
    v->changed_us = e->now_us;
    v->slow &= state == STATE_LOCKED;
    e->locked_n += (uint32_t)is_locked_or_has_waiters(v) - before;
    if (state == STATE_UNLOCKED && v->first)
        list_push(&e->locks->ended, vshard);
}

void set_stalled(nd_engine *e, uint32_t vshard, bool is_stalled)
{
    vshard_lock *v = &e->locks->v[vshard];
    const bool before = is_locked_or_has_waiters(v);
    v->is_stalled = is_stalled;
    v->stalled_keys = (key_filter){0};
    if (v->state == STATE_UNLOCKED && !v->first)
        v->covered = (lock_keys){0};
    e->locked_n += (uint32_t)is_locked_or_has_waiters(v) - before;
    if (!is_stalled && v->first)
        list_push(&e->locks->ended, vshard);
}

nd_lock read_stored_lock(nd_engine *e, uint32_t vshard)
{
    nd_lock held;
    int found = nd_lock_get(e->store, vshard, &held);
    store_failed(e, found);
    return held;
}

void adopt_stored_lock(vshard_lock *v, const nd_lock *held)
{
    v->tx = held->last;
    lock_keys_add_all(&v->keys, true);
    v->covered = v->keys;
}

static void load_group_locks(nd_engine *e, const group *g)
{
    locks *k = e->locks;
    for (uint32_t v = g->first; v <= g->last && !e->fatal; v++) {
        const nd_lock held = read_stored_lock(e, v);
        if (held.open) {
            adopt_stored_lock(&k->v[v], &held);
            k->v[v].since_us = 0; /* so that locks_tick asks the coordinator for the transaction's outcome at once */
        }
        if (held.open || k->v[v].state != STATE_UNLOCKED)
            set_lock_state(e, v, held.open ? STATE_LOCKED : STATE_UNLOCKED);
    }
}

void locks_load(nd_engine *e)
{
    e->locks->known = true;
    for (uint32_t i = 0; i < e->groups_n && !e->fatal; i++) {
        const group *g = &e->groups[i];
        if (!g->mine || g->shared || e->locks->terms[i])
            continue;
        load_group_locks(e, g);
        e->locks->terms[i] = LOCKS_ALONE;
    }
}

/* ---- queued commands ---- */

/* Whether the command bypasses all locks. For example, cluster-wide state belongs to no client, and must be able to
 * change while a vShard is locked. */
static bool bypasses_locks(const nd_engine *e, const nd_cmdrow *row)
{
    return row == e->state_row || row == e->free_row || reads_whole_group(row) || row == e->export_row ||
           row == e->stage_row;
}

bool blocks_commands(const nd_engine *e, uint32_t vshard)
{
    const vshard_lock *v = &e->locks->v[vshard];
    if (e->locks->sealing && !v->is_stalled && v->state == STATE_LOCKING &&
        v->unlogged == vshard_group(e, vshard)->stamp + 1)
        return false;
    return e->locks->serves ? is_locked(v) : is_locked_or_has_waiters(v);
}

bool locks_hold_vshard(const nd_engine *e, uint32_t vshard) { return e->locks->v[vshard].state != STATE_UNLOCKED; }

uint32_t locks_blocking_vshard(const nd_engine *e, const nd_cmdrow *row, uint32_t vshard)
{
    const group *g = vshard_group(e, vshard);
    if (bypasses_locks(e, row) || (g->shared && (!g->leads || g->splitting)))
        return ND_VSHARD_NONE;
    if (!(row->flags & ND_CMD_GROUP_ALL))
        return blocks_commands(e, vshard) ? vshard : ND_VSHARD_NONE;
    for (uint32_t v = g->first; v <= g->last; v++)
        if (blocks_commands(e, v))
            return v;
    return ND_VSHARD_NONE;
}

/* A leader must first hold a lease: only then has it received the other members' clock readings, from which the time for
 * key expiry is chosen. */
static bool leads_writable_vshard(nd_engine *e, uint32_t vshard)
{
    const group *g = replicated_group_of(e, vshard);
    return !halted_vshard_error(e, vshard) && (!g || (g->leads && g->lease_us)) &&
           nd_store_fence_state(e->store, vshard) == ND_FENCE_OPEN;
}

static bool has_lock(const nd_engine *e, uint32_t vshard)
{
    return e->locked_n && locks_blocking_vshard(e, e->expire_row, vshard) != ND_VSHARD_NONE;
}

bool may_propose_deletes(nd_engine *e, uint32_t vshard)
{
    return !has_lock(e, vshard) && leads_writable_vshard(e, vshard);
}

bool may_delete_some_keys(nd_engine *e, uint32_t vshard)
{
    const key_filter *used = &e->locks->v[vshard].covered.used;
    uint64_t common = has_lock(e, vshard) ? UINT64_MAX : 0;
    for (uint32_t i = 0; i < FILTER_BITS / 64 && common; i++)
        common &= used->bits[i];
    return common != UINT64_MAX && leads_writable_vshard(e, vshard);
}

bool locks_allow_delete(const nd_engine *e, uint32_t vshard, const nd_arg *key)
{
    if (!has_lock(e, vshard))
        return true;
    const nd_arg argv[2] = {{(const uint8_t *)"unlink", 6}, *key};
    return !nd_key_is_hidden(key) && !nd_key_is_reserved(key->ptr, key->len) &&
           locks_allow_command(e, e->delete_row, vshard, argv, 2);
}

bool locks_allow_command(const nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc)
{
    const vshard_lock *v = &e->locks->v[vshard];
    if (v->is_stalled && lock_keys_conflict(&(lock_keys){v->stalled_keys, v->stalled_keys}, row, argv, argc))
        return false;
    return !lock_keys_conflict(&v->covered, row, argv, argc);
}

bool locks_block_watched_key(const nd_engine *e, uint32_t vshard, const nd_arg *key)
{
    return e->locked_n && locks_blocking_vshard(e, e->watch_row, vshard) != ND_VSHARD_NONE &&
           (watch_is_prefix(key) || key_filter_has(&e->locks->v[vshard].covered.written, key_hash(key)));
}

void locks_on_local_txn_entry(nd_engine *e, const group *g, uint64_t stamp)
{
    for (uint32_t v = g->first; v <= g->last && e->locked_n; v++)
        if (e->locks->v[v].unlogged == stamp + 1)
            e->locks->v[v].unlogged = g->stamp + 1;
}

static void restart_deadline(nd_engine *e, deferred_cmd *k, uint8_t notice)
{
    k->has_grace = notice == PROGRESS_SLOW;
    progress_send(e, &k->req.to, notice);
}

void txn_progress_start_grace(nd_engine *e, deferred_cmd *k)
{
    /* Near the deadline, the notice might arrive after the client has had its error. */
    const bool too_late = deadline_has_elapsed(e, &k->req.to, e->waits.timeouts.locks_ms);
    if (k->req.row != e->lock_row && !too_late)
        restart_deadline(e, k, PROGRESS_SLOW);
}

void txn_progress_end_grace(nd_engine *e, deferred_cmd *k)
{
    if (k->has_grace)
        restart_deadline(e, k, PROGRESS_MADE);
}

static void enqueue_lock_waiter(nd_engine *e, uint32_t at, deferred_cmd *k)
{
    vshard_lock *v = &e->locks->v[at];
    e->locked_n += !is_locked_or_has_waiters(v);
    if (v->first)
        v->last->next = k;
    else
        v->first = k;
    v->last = k;
    if (v->slow)
        txn_progress_start_grace(e, k);
    if (k->req.row->flags & ND_CMD_GROUP_ALL)
        e->locks->barriers[group_number_of_vshard(e, at)] = (uint16_t)(at + 1);
}

void locks_enqueue(nd_engine *e, uint32_t at, const vshard_request *req)
{
    if (DELAYS(e, "lock-delays", req))
        return;
    deferred_cmd *k = deferred_new(e, req);
    if (k)
        enqueue_lock_waiter(e, at, k);
}

void locks_enqueue_txn(nd_engine *e, const vshard_request *req, uint32_t waits)
{
    deferred_cmd *k = deferred_new(e, req);
    if (!k)
        return;
    k->until = waits + 1; /* the number of the wait that ends when it leaves the queue */
    enqueue_lock_waiter(e, req->vshard, k);
}

static deferred_cmd *dequeue_first(nd_engine *e, vshard_lock *v)
{
    ND_ASSERT(v->first && e->locked_n > 0);
    deferred_cmd *k = v->first;
    v->first = k->next;
    e->locked_n -= !is_locked_or_has_waiters(v);
    return k;
}

static void resume_waiting_commands(nd_engine *e, deferred_cmd *k)
{
    if (k->req.row->flags & ND_CMD_GROUP_ALL)
        e->locks->barriers[group_number_of_vshard(e, k->req.vshard)] = 0;
    MARK("lock-waiter-resumes");
    e->locks->resumed = (lock_waits){(uint32_t)k->until, k->req.vshard};
    txn_progress_end_grace(e, k);
    deferred_resubmit_command(e, k);
    e->locks->resumed = (lock_waits){0};
}

void locks_resume_waiting(nd_engine *e)
{
    locks *k = e->locks;
    for (uint32_t i = 0; i < k->ended.n && !e->fatal; i++) { /* the list may grow during the loop */
        vshard_lock *v = &k->v[k->ended.v[i]];
        k->serves = true;
        v->moved_ms = v->is_stalled ? v->moved_ms : progress_now_ms(e);
        while (v->first && !is_locked(v) && !e->fatal)
            resume_waiting_commands(e, dequeue_first(e, v));
        k->serves = false;
    }
    k->ended.n = 0;
}

/* ---- leader changes ---- */

void locks_forward_waiting(nd_engine *e, group *g)
{
    for (uint32_t v = g->first; v <= g->last && e->locked_n && !e->fatal; v++)
        while (e->locks->v[v].first && !e->fatal) {
            e->went_on = true;
            resume_waiting_commands(e, dequeue_first(e, &e->locks->v[v]));
        }
}

/* Clears the group's in-memory locks, which date from an earlier Raft term. */
static void clear_group_locks(nd_engine *e, uint32_t number)
{
    const group *g = &e->groups[number];
    e->locks->terms[number] = 0;
    for (uint32_t v = g->first; v <= g->last && e->locked_n; v++)
        set_lock_state(e, v, STATE_UNLOCKED);
}

void locks_on_leader_change(nd_engine *e, uint32_t number)
{
    group *g = &e->groups[number];
    uint64_t *term = &e->locks->terms[number];
    if (!g->shared)
        return;
    /* The locks were loaded while the group was unreplicated. They stay valid if this worker still leads it. */
    if (*term == LOCKS_ALONE)
        *term = g->leads ? g->term : 0;
    if (g->leads && g->lease_us && *term != g->term) { /* all entries of earlier terms are applied */
        load_group_locks(e, g);
        *term = g->term;
    }
    if (!g->leads && *term != g->term)
        clear_group_locks(e, number);
    if (!g->leads)
        locks_forward_waiting(e, g);
}

void locks_on_group_split(nd_engine *e, uint32_t parent, uint32_t child)
{
    if (e->groups[child].shared)
        clear_group_locks(e, child); /* the new group's leader reloads its locks from the store */
    else
        e->locks->terms[child] = e->locks->terms[parent];
}

void locks_on_replication_change(nd_engine *e, uint32_t number)
{
    const group *g = &e->groups[number];
    uint64_t *term = &e->locks->terms[number];
    if (g->shared)
        return; /* for a replicated group, locks_on_leader_change updates the locks once its leader is known */
    *term = g->leads && *term == g->term ? LOCKS_ALONE : 0;
    e->locks->known &= *term != 0;
}
