/* locks.c: see locks.h.
 *
 * The first byte of a reply gives its status and layout (little-endian):
 *
 *   h   The lock is held. i64 time for key expiry, u64 version of the vShard (txn/key_cache.h), then the result
 *       of each read as a u32 length and the reply. For a batch, an i64 for each watched key precedes the results:
 *       the time until which the key is unchanged, or 0 if it has changed.
 *   f   As h, but the vShard is a read-only mirror (mirror.h).
 *   w   The lock is held, but it is void, or a watched key has changed. i64 time, u64 version. Judged batches never
 *       get this.
 *   o   The transaction does not hold the lock, and can no longer take it. The time is 0 if it was not kept.
 *   b   An earlier transaction still holds the lock: retry. To nd.readkeys: ask each vShard instead.
 *   d   The transaction's commands for this vShard (its slice) were applied. Results follow as for h.
 *
 * validation.h describes the replies to optimistic reads.
 */
#include "groups/txn/locks.h"

#include <string.h>

#include "base/clock.h"
#include "base/levels.h"
#include "base/ringset.h"
#include "channels/notify.h"
#include "clients/costs.h"
#include "engine/disturb.h"
#include "engine/entry.h"
#include "groups/log/batch.h"
#include "groups/log/receipts.h"
#include "groups/queues/deferred.h"
#include "groups/queues/forward.h"
#include "groups/rows/access_history.h"
#include "groups/rows/disk_damage.h"
#include "groups/rows/run.h"
#include "groups/txn/commit_receipts.h"
#include "groups/txn/conditional_locks.h"
#include "groups/txn/execute.h"
#include "groups/txn/participants.h"
#include "groups/vshard/write.h"

/* Flag in the index of a command that is nested in a distributed transaction's apply request (nd.slice). It keeps the
 * index distinct from those of the log entry's top-level commands. */
#define INNER 0x80000000u
#define PREFETCHED_COMMANDS 8 /* of each slice */
#define COUNTING_TICKS 20     /* writes are counted by key for so long after an optimistic read */

static void prefetch_lock_state(const vshard_lock *v)
{
    for (size_t at = 0; at < sizeof *v; at += ND_CACHE_LINE)
        __builtin_prefetch((const uint8_t *)v + at);
}

/* ---- lock and apply requests, before they are logged ---- */

static void reply_status(nd_engine *e, const dest *to, enum lock_reply status)
{
    deliver_reply(e, to, &(uint8_t){status}, 1);
}

/* Returns the reply to a slice whose lock is over: its results if they were kept, as another request has applied it. */
static nd_arg reply_to_repeated_slice(nd_engine *e, uint32_t vshard, const nd_arg *tx, const nd_arg *commands)
{
    static const uint8_t over = LOCK_OVER;
    receipt_search search = {{.tag = slice_receipt_tag(tx, vshard)}, vshard, NULL};
    if (commands->len && replicated_group_of(e, vshard))
        receipts_find(e, &search, 1);
    return search.found.form == RECEIPT_REPLY ? search.found.reply : (nd_arg){&over, 1};
}

static bool is_lock_request_of(const nd_engine *e, const deferred_cmd *k, uint32_t vshard, const nd_tx *tx)
{
    nd_tx other = {0};
    return k->req.row == e->lock_row && k->req.vshard == vshard &&
           nd_tx_decode(&(nd_arg){k->req.args + 4 + get32(k->req.args) + 4, ND_TX_BYTES}, &other) &&
           nd_tx_cmp(&other, tx) == 0;
}

/* Returns the transaction's lock request for `vshard` if it is in the queue of vShard `at`, else NULL. */
static deferred_cmd *find_waiting_lock_request(const nd_engine *e, uint32_t at, uint32_t vshard, const nd_tx *tx)
{
    deferred_cmd *k = e->locks->v[at].first;
    while (k && !is_lock_request_of(e, k, vshard, tx))
        k = k->next;
    return k;
}

/* Returns the vShard whose lock a new lock request must wait for, or ND_VSHARD_NONE. A vShard whose unlocking entry
 * (nd.slice) is already submitted counts as free, since the new lock follows that entry in the log; but commands queued
 * earlier go first. If a FLUSHALL waits for a lock holder, only transactions later than that holder queue behind the
 * FLUSHALL, because the holder or an earlier transaction may need the new lock to finish. */
static uint32_t blocking_vshard(const nd_engine *e, uint32_t vshard, const nd_tx *tx)
{
    const vshard_lock *v = &e->locks->v[vshard];
    const bool ends = v->state == STATE_UNLOCKING && !v->first;
    const uint16_t barrier = e->locks->barriers[group_number_of_vshard(e, vshard)];
    if (blocks_commands(e, vshard) && !ends)
        return vshard;
    const vshard_lock *first = barrier ? &e->locks->v[barrier - 1u] : NULL;
    return first && (first->state == STATE_UNLOCKED || nd_tx_cmp(&first->tx, tx) < 0) ? barrier - 1u : ND_VSHARD_NONE;
}

static bool is_new_lock(const vshard_lock *v, const nd_tx *tx)
{
    return v->state == STATE_UNLOCKED || nd_tx_cmp(&v->tx, tx) < 0;
}

/* Gives the vShard to a transaction whose lock request is about to be submitted. The caller adds its keys. */
static void begin_lock(nd_engine *e, uint32_t vshard, const nd_tx *tx)
{
    vshard_lock *v = &e->locks->v[vshard];
    v->tx = *tx;
    v->since_us = e->now_us;
    v->unlogged = v->state == STATE_UNLOCKED ? vshard_group(e, vshard)->stamp + 1 : 0;
    v->keys = (lock_keys){0};
    if (v->state == STATE_UNLOCKED)
        v->covered = v->keys;
    set_lock_state(e, vshard, STATE_LOCKING);
}

/* Logs a lock request, or queues it if the vShard is busy. Syntax: nd.claim transaction terms watches reads
 * The terms name the keys to lock (key_sets.h). They end with one more byte if the transaction needs space. */
static void handle_lock_request(nd_engine *e, const vshard_request *req)
{
    vshard_lock *v = &e->locks->v[req->vshard];
    prefetch_lock_state(v);
    const char *halted = halted_participant_error(e, req->vshard);
    nd_tx tx;
    if (!nd_tx_decode(&req->argv[1], &tx))
        return;
    /* A request from the lock holder or an earlier transaction goes straight to the log; applying it decides the
     * reply. */
    if (is_new_lock(v, &tx)) {
        uint32_t at = blocking_vshard(e, req->vshard, &tx);
        if (at != ND_VSHARD_NONE) {
            if (find_waiting_lock_request(e, at, req->vshard, &tx)) /* a duplicate of a queued request */
                deliver_error(e, req->to, e->texts[ND_TEXT_TRYAGAIN]);
            else
                locks_enqueue(e, at, req);
            return;
        }
        if (halted || (e->refuse >= 0 && lock_request_needs_storage(&req->argv[2]))) {
            deliver_error(e, req->to, halted ? halted : e->texts[e->refuse]);
            return;
        }
        if (postpone_step_for_checkpoint(e, req->to))
            return;
        begin_lock(e, req->vshard, &tx);
    }
    lock_keys_add_terms(&v->keys, &req->argv[2]);
    lock_keys_add_terms(&v->covered, &req->argv[2]);
    if (lock_request_flags(&req->argv[2]) & TERMS_CONDITIONAL)
        conditional_lock_submit(e, req);
    else
        submit_write(e, req, NULL);
}

/* Whether the transaction still holds the lock in the store, although the next transaction's lock was already submitted
 * to the log. That happens when the entry that releases the lock (nd.slice) was refused or is not yet applied. */
static bool still_holds_stored_lock(nd_engine *e, uint32_t vshard, const nd_tx *tx)
{
    if (e->locks->v[vshard].state == STATE_UNLOCKED)
        return false;
    const nd_lock held = read_stored_lock(e, vshard);
    return held.open && nd_tx_cmp(&held.last, tx) == 0;
}

/* Logs a transaction's commands for this vShard, if the transaction holds the lock. Applying them releases the lock.
 * Syntax: nd.slice transaction commands */
static void handle_slice_request(nd_engine *e, const vshard_request *req)
{
    vshard_lock *v = &e->locks->v[req->vshard];
    group *g = replicated_group_of(e, req->vshard);
    nd_tx tx;
    if (!nd_tx_decode(&req->argv[1], &tx))
        return;
    const bool its = v->state != STATE_UNLOCKED && nd_tx_cmp(&v->tx, &tx) == 0;
    if (its || still_holds_stored_lock(e, req->vshard, &tx)) {
        if (its)
            set_lock_state(e, req->vshard, STATE_UNLOCKING);
        submit_write(e, req, NULL);
        return;
    }
    uint16_t barrier = e->locks->barriers[group_number_of_vshard(e, req->vshard)];
    deferred_cmd *waiting = find_waiting_lock_request(e, req->vshard, req->vshard, &tx);
    if (!waiting && barrier)
        waiting = find_waiting_lock_request(e, barrier - 1u, req->vshard, &tx);
    if (waiting && !waiting->is_cancelled) {
        waiting->is_cancelled = true;
        deliver_error(e, &waiting->req.to, e->texts[ND_TEXT_TRYAGAIN]);
    }
    if (g && !holds_leader_lease(g)) { /* a newer leader may hold the lock without this worker knowing */
        forward_enqueue(e, g, req);
        return;
    }
    const nd_arg reply = reply_to_repeated_slice(e, req->vshard, &req->argv[1], &req->argv[2]);
    deliver_reply(e, req->to, reply.ptr, reply.len);
}

/* ---- group steps, before they are logged ---- */

/* Whether the group's log can take a step for several vShards. A split divides the gathered writes by their vShards. */
static bool takes_group_steps(const nd_engine *e, const group *g)
{
    return e->level >= ND_LEVEL_GROUP_STEPS && !g->splitting;
}

static bool can_lock_at_once(nd_engine *e, const group *g, uint32_t vshard, const nd_tx *tx)
{
    if (vshard > g->last) {
        MARK("group-step-spans-a-split");
        return false;
    }
    return is_new_lock(&e->locks->v[vshard], tx) && blocking_vshard(e, vshard, tx) == ND_VSHARD_NONE &&
           !halted_participant_error(e, vshard) && !DISTURBS("group-step-omits-a-lock");
}

static void add_keys_of_step(lock_keys *k, const vshard_step *lock)
{
    if (lock->is_whole)
        lock_keys_add_all(k, true);
    lock_keys_add_bits(k, &lock->keys);
}

/* For the planner, a group step weighs as much as its vShards' own steps. submit_write counts the first. */
static void count_vshard_step(nd_engine *e, const vshard_request *req, uint32_t vshard)
{
    if (vshard != req->vshard)
        count_group_command(e, vshard);
}

/* Logs those locks of nd.claims that need not wait. */
static void handle_group_locks(nd_engine *e, const vshard_request *req)
{
    const group *g = vshard_group(e, req->vshard);
    const bool is_refused =
        e->waits.backlog.store_overflows || (e->refuse >= 0 && lock_request_needs_storage(&req->argv[2]));
    bytes *taken = &e->locks->taken;
    vshard_step lock;
    nd_tx tx;
    if (is_refused || !takes_group_steps(e, g) || !nd_tx_decode(&req->argv[1], &tx)) {
        deliver_reply(e, req->to, &(uint8_t){GROUP_STEP_REPLY}, 1);
        return;
    }
    for (step_walk w = walk_group_locks(&req->argv[3]); next_vshard_step(&w, &lock);)
        prefetch_lock_state(&e->locks->v[lock.vshard]);
    taken->len = 0;
    for (step_walk w = walk_group_locks(&req->argv[3]); next_vshard_step(&w, &lock);) {
        if (!can_lock_at_once(e, g, lock.vshard, &tx))
            continue;
        begin_lock(e, lock.vshard, &tx);
        add_keys_of_step(&e->locks->v[lock.vshard].keys, &lock);
        add_keys_of_step(&e->locks->v[lock.vshard].covered, &lock);
        bytes_add(taken, lock.encoded.ptr, lock.encoded.len);
        count_vshard_step(e, req, lock.vshard);
    }
    const nd_arg argv[4] = {req->argv[0], req->argv[1], req->argv[2], bytes_view(taken)};
    if (taken->len)
        submit_write(e, &(vshard_request){req->row, req->vshard, 4, argv, req->to}, NULL);
    else
        deliver_reply(e, req->to, &(uint8_t){GROUP_STEP_REPLY}, 1);
}

/* Logs nd.slices, if the transaction holds all its locks and they are still in one group. */
static void handle_group_slices(nd_engine *e, const vshard_request *req)
{
    const group *g = vshard_group(e, req->vshard);
    uint16_t vshards[ND_VSHARDS];
    uint32_t n = 0;
    vshard_step slice;
    nd_tx tx;
    bool holds = takes_group_steps(e, g) && nd_tx_decode(&req->argv[1], &tx) && !DISTURBS("group-slices-return");
    for (step_walk w = walk_slices(&req->argv[4]); holds && next_vshard_step(&w, &slice);) {
        const vshard_lock *v = &e->locks->v[slice.vshard];
        holds = slice.vshard <= g->last && v->state != STATE_UNLOCKED && nd_tx_cmp(&v->tx, &tx) == 0;
        vshards[n++] = (uint16_t)slice.vshard;
    }
    if (!holds) {
        deliver_reply(e, req->to, &(uint8_t){GROUP_STEP_REPLY}, 1);
        return;
    }
    MARK("group-slices-are-logged");
    for (uint32_t i = 0; i < n; i++) {
        set_lock_state(e, vshards[i], STATE_UNLOCKING);
        count_vshard_step(e, req, vshards[i]);
    }
    submit_write(e, req, NULL);
}

/* ---- commands of a transaction on one vShard ---- */

/* Returns the vShard's version, against which the coordinator validates its cached values. The count starts from a
 * different base after each restart and in each Raft term. */
static uint64_t vshard_version(const nd_engine *e, uint32_t vshard)
{
    return nd_mix64((uint64_t)e->life << 32 ^ vshard_group(e, vshard)->term) + e->locks->foreign[vshard];
}

/* Whether the command fetches a key's value for the coordinator's cache, and the cached version is still current. */
static bool is_cached_copy_current(const nd_engine *e, const nd_cmdrow *row, uint32_t vshard)
{
    const bool asks = row == e->copy_row || row == e->borrow_row;
    return asks && e->argv[2].len == 8 && get64(e->argv[2].ptr) == vshard_version(e, vshard);
}

typedef struct member_counts { /* the numbers of commands that the members of a batch have in a slice */
    nd_arg left;
    uint32_t width; /* of each number: 4, or 1 in a group step */
} member_counts;

static uint32_t next_member_count(member_counts *counts)
{
    const uint32_t count = counts->width == 1 ? counts->left.ptr[0] : get32(counts->left.ptr);
    counts->left = (nd_arg){counts->left.ptr + counts->width, counts->left.len - counts->width};
    return count;
}

/* Runs the commands and appends each reply after its u32 length. Unless `writes` is set, all must be reads. The
 * internal command `nd.time ms [counts]` sets the key-expiry time for the commands after it. A batch gives `counts`: the
 * number of commands of each member, as u32 values, so that each has its own limit on results. Without them, the
 * commands are script writes that the coordinator has already made in its key cache. If `common` is
 * ND_VSHARD_NONE, each command runs in the vShard that it names. The `given` counts of a group step take the
 * place of that first command. */
static void run_counted_commands(nd_engine *e, uint32_t common, const nd_arg *commands, const nd_arg *given,
                                 const entry_time *at_all, bool writes, nd_reply *reply)
{
    uint32_t number = given != NULL, left = 0; /* left: how many commands the current member still has */
    size_t member_begun = 0;
    member_counts counts = {given ? *given : (nd_arg){0}, 1};
    int64_t now_ms = at_all->now_ms;
    for (size_t at = 0; at < commands->len && !e->fatal; number++) {
        const nd_cmdrow *row = nd_cmdtab_by_id(e->tab, get16(commands->ptr + at));
        const uint32_t vshard = common == ND_VSHARD_NONE ? get16(commands->ptr + at + 2) : common;
        at += 4;
        uint32_t argc = decode_args(e, commands->ptr, commands->len, &at);
        ND_ASSERT(row && row->fn && argc);
        if (row == e->time_row) {
            now_ms = entry_time_parse(&e->argv[1]);
            e->locks->copied = argc == 2;
            counts = argc > 2 ? (member_counts){e->argv[2], 4} : counts;
            continue;
        }
        size_t begun = reply->len;
        if (left == 0 && counts.left.len >= counts.width) {
            left = next_member_count(&counts);
            member_begun = begun;
        }
        left -= left > 0;
        const entry_time when = {at_all->stamp, now_ms, nd_mix64(at_all->seed + number)};
        nd_reply_raw(reply, &(uint32_t){0}, 4);
        if (e->evictor->uses && (row == e->copy_row || row == e->borrow_row))
            evict_record_access(e, &e->argv[1]); /* the client's command will run on a copy, at another worker */
        if (row->flags & ND_CMD_WRITE) {
            ND_ASSERT(writes);
            e->command = INNER | number;
            e->costs->is_repeat = e->locks->copied;
            txn_apply_write(e, row, vshard, e->argv, argc, &when, reply);
            e->costs->is_repeat = false;
        } else if (!reply->discard && !is_cached_copy_current(e, row, vshard)) {
            run(e, row, vshard, e->argv, argc, &when, reply);
        }
        if (reply->discard)
            continue;
        const bool is_over_limit = reply->len - member_begun > max_reply_size(e) || reply->len > RESULTS_BYTES_MAX;
        if (is_over_limit && reply->len - begun > sizeof TXN_LEFT_OUT) {
            reply->len = begun + 4;
            nd_reply_error(reply, TXN_LEFT_OUT);
        }
        put32(reply->buf + begun, (uint32_t)(reply->len - begun - 4));
    }
    e->locks->copied = false;
}

static void run_commands(nd_engine *e, uint32_t common, const nd_arg *commands, const entry_time *when, bool writes,
                         nd_reply *reply)
{
    run_counted_commands(e, common, commands, NULL, when, writes, reply);
}

/* Sends keymiss notifications for the keys that these reads did not find. */
static void notify_key_misses(nd_engine *e, const nd_arg *commands)
{
    command c;
    for (size_t at = 0; next_command(e, &(txn_request){.commands = *commands}, &at, &c);)
        if (c.row->flags & ND_CMD_READ)
            notify_missed_keys(e, c.row, c.vshard, c.argv, c.argc);
}

/* Whether no write has been applied to the vShard since began_ns. Writes do not read the clock; instead this function
 * assigns the current time to all writes since its last call. So it can err, but only by returning false. */
static bool is_unchanged_since(nd_engine *e, uint32_t vshard, uint64_t began_ns)
{
    locks *k = e->locks;
    const uint64_t now_ns = k->written.n ? nd_clock_ns(CLOCK_MONOTONIC) : 0;
    while (k->written.n)
        k->quiet_ns[k->written.v[--k->written.n]] = now_ns;
    return k->quiet_ns[vshard] < began_ns;
}

/* Whether key expiry has not affected the reads: runs them again as of QUIET_EXPIRY_MS earlier, and compares with the
 * results at the end of `r`. */
static bool is_unaffected_by_expiry(nd_engine *e, uint32_t vshard, const nd_arg *reads, entry_time when, nd_reply *r)
{
    const size_t end = r->len, size = end - OPTIMISTIC_READ_BYTES;
    const uint64_t hits = e->m->keyspace_hits, misses = e->m->keyspace_misses;
    when.now_ms -= QUIET_EXPIRY_MS;
    command c;
    for (size_t at = 0; next_command(e, &(txn_request){.commands = *reads}, &at, &c);)
        if (e->locks->swept_ms[c.vshard] > when.now_ms) /* a deleted key would be missing at any time */
            return false;
    const costs_attempt attempt = costs_begin_attempt(e);
    run_commands(e, vshard, reads, &when, false, r);
    costs_end_attempt(e, attempt, false);
    e->m->keyspace_hits = hits;
    e->m->keyspace_misses = misses;
    const bool same = r->len - end == size && memcmp(r->buf + end - size, r->buf + end, size) == 0;
    r->len = end;
    return same;
}

/* Whether all these reads may pass the vShard's lock. */
static bool reads_bypass_lock(nd_engine *e, uint32_t vshard, const nd_arg *reads)
{
    command c;
    for (size_t at = 0; next_command(e, &(txn_request){.commands = *reads}, &at, &c);)
        if (!locks_allow_command(e, c.row, vshard, c.argv, c.argc))
            return false;
    return true;
}

/* Returns a count that rises with every write to the keys of these reads. */
static uint32_t key_change_count(nd_engine *e, uint32_t vshard, const nd_arg *reads)
{
    locks *k = e->locks;
    uint32_t sum = k->unkeyed[vshard];
    command c;
    k->counting = COUNTING_TICKS;
    for (size_t at = 0; next_command(e, &(txn_request){.commands = *reads}, &at, &c);) {
        if (!touches_only_named_keys(c.row))
            return k->changes[vshard];
        for (uint32_t n = 0, i; (i = nd_cmdrow_nth_key_index(c.row, c.argv, c.argc, n)) != 0; n++) {
            sum += *locks_key_change_counter(k, &c.argv[i]);
            nd_store_prefetch(e->store, vshard, &c.argv[i]); /* overlaps the row's cache misses with the counter's */
        }
    }
    return sum;
}

static entry_time time_of_optimistic_read(const nd_engine *e, const nd_arg *how)
{
    entry_time when = {e->stamp, read_ms(e), get64(how->ptr + 1)};
    if (how->len == HOW_BYTES) {
        const int64_t given_ms = (int64_t)get64(how->ptr + HOW_UNTIMED_BYTES);
        when.now_ms = (how->ptr[0] & HOW_CHECKS) || given_ms > when.now_ms ? given_ms : when.now_ms;
    }
    return when;
}

/* Sends the results in e->reply. `is_quiet`: they need no second read. */
static void finish_optimistic_read(nd_engine *e, const nd_arg *how, const nd_arg *reads, bool is_quiet, const dest *to)
{
    nd_reply *r = &e->reply;
    const bool checks = how->ptr[0] & HOW_CHECKS, is_timed = how->len == HOW_BYTES;
    if (__builtin_expect(!checks && e->notify->classes & ND_NOTIFY_MISS, 0))
        notify_key_misses(e, reads);
    const uint64_t hash = nd_rowhash_key(r->buf + OPTIMISTIC_READ_BYTES, (uint32_t)(r->len - OPTIMISTIC_READ_BYTES));
    const uint64_t term = get64(r->buf + 9);
    put64(r->buf + 17, is_timed ? hash + term : hash);
    if (is_timed || is_quiet)
        put64(r->buf + 9, (uint64_t)time_of_optimistic_read(e, how).now_ms);
    if (is_quiet)
        r->buf[0] = OPTIMISTIC_READ_QUIET;
    deliver_reply(e, to, r->buf, checks ? OPTIMISTIC_READ_BYTES : r->len);
}

static nd_reply *begin_optimistic_reply(nd_engine *e, uint32_t changes, uint64_t term, const dest *to)
{
    nd_reply *r = &e->reply;
    const uint64_t header[3] = {changes | (uint64_t)e->life << 32, term, 0};
    r->len = 0;
    r->resp = to->resp;
    nd_reply_raw(r, &(uint8_t){OPTIMISTIC_READ_PLAIN}, 1);
    nd_reply_raw(r, header, sizeof header);
    return r;
}

/* Appends the results to e->reply. Checks and guesses (HOW_* flags) count in no client's statistics. */
static void run_optimistic_reads(nd_engine *e, uint32_t vshard, uint8_t how, const nd_arg *reads,
                                 const entry_time *when)
{
    const costs_attempt attempt = costs_begin_attempt(e);
    const bool in_script = e->costs->in_script;
    e->costs->in_script = how & HOW_FOR_SCRIPT;
    run_commands(e, vshard, reads, when, false, &e->reply);
    e->costs->in_script = in_script;
    costs_end_attempt(e, attempt, !(how & (HOW_CHECKS | HOW_PASSES_LOCKS)));
}

/* Serves an optimistic read or its check: `nd.glance how reads` (validation.h). */
static void handle_optimistic_read(nd_engine *e, const vshard_request *req)
{
    const char *halted = halted_vshard_error(e, req->vshard);
    group *g = replicated_group_of(e, req->vshard);
    uint32_t at = e->locked_n ? locks_blocking_vshard(e, e->optimistic_read_row, req->vshard) : ND_VSHARD_NONE;
    if (halted) {
        deliver_error(e, req->to, halted);
        return;
    }
    /* Copy the arguments, because `argv` may be e->argv, which is reused below. */
    const nd_arg asked[3] = {req->argv[0], req->argv[1], req->argv[2]}, reads = req->argv[2];
    const vshard_request again = {e->optimistic_read_row, req->vshard, req->argc, asked, req->to};
    if (at != ND_VSHARD_NONE && !(asked[1].ptr[0] & HOW_PASSES_LOCKS) && !reads_bypass_lock(e, req->vshard, &reads)) {
        locks_enqueue(e, at, &again);
        return;
    }
    const bool checks = asked[1].ptr[0] & HOW_CHECKS;
    const entry_time when = time_of_optimistic_read(e, &asked[1]);
    nd_reply *r = begin_optimistic_reply(e, key_change_count(e, req->vshard, &reads), g ? g->term : 0, req->to);
    e->place = vshard_group(e, req->vshard)->applied;
    run_optimistic_reads(e, req->vshard, asked[1].ptr[0], &reads, &when);
    if (g && !holds_leader_lease(g)) { /* a newer leader may have changed the vShard */
        forward_enqueue(e, g, &again);
        return;
    }
    const bool is_quiet = !checks && !e->shared_n && is_unchanged_since(e, req->vshard, when.seed) &&
                          is_unaffected_by_expiry(e, req->vshard, &reads, when, r);
    if (!(asked[1].ptr[0] & (HOW_CHECKS | HOW_PASSES_LOCKS)))
        count_group_command(e, req->vshard);
    finish_optimistic_read(e, &asked[1], &reads, is_quiet, req->to);
}

static bool can_read_at_once(const nd_engine *e, const command *c)
{
    if (e->shared_n || !vshard_group(e, c->vshard)->mine || halted_vshard_error(e, c->vshard))
        return false;
    return !e->locked_n || !blocks_commands(e, c->vshard) ||
           locks_allow_command(e, c->row, c->vshard, c->argv, c->argc);
}

/* Serves `nd.readkeys how reads`, an optimistic read of any vShards of this worker (reads.h). Each command reads the one
 * key that is its first argument. */
static void handle_worker_read(nd_engine *e, const nd_arg *argv, const dest *to)
{
    locks *k = e->locks;
    const txn_request ask = {.commands = argv[2]};
    const nd_arg how = argv[1];
    const bool checks = how.ptr[0] & HOW_CHECKS;
    const entry_time when = time_of_optimistic_read(e, &how);
    bool is_quiet = !checks;
    uint32_t changes = 0, keys = 0;
    nd_prefetch_list rows;
    command c;
    rows.n = 0;
    k->counting = COUNTING_TICKS;
    for (size_t at = 0; next_command(e, &ask, &at, &c); keys++) {
        if (!can_read_at_once(e, &c)) {
            reply_status(e, to, LOCK_BUSY);
            return;
        }
        __builtin_prefetch(locks_key_change_counter(k, &c.argv[1]));
        __builtin_prefetch(&k->unkeyed[c.vshard]);
        __builtin_prefetch(&k->quiet_ns[c.vshard]);
        nd_store_list_for_prefetch(e->store, &rows, c.vshard, ND_TYPE_STRING, &c.argv[1]);
    }
    nd_store_prefetch_list(&rows);
    for (size_t at = 0; next_command(e, &ask, &at, &c);) {
        changes += k->unkeyed[c.vshard] + *locks_key_change_counter(k, &c.argv[1]);
        is_quiet = is_quiet && is_unchanged_since(e, c.vshard, when.seed);
        if (!checks)
            count_group_command(e, c.vshard);
    }
    nd_reply *r = begin_optimistic_reply(e, changes, 0, to);
    const uint64_t hits = e->m->keyspace_hits;
    run_optimistic_reads(e, ND_VSHARD_NONE, how.ptr[0], &ask.commands, &when);
    const bool found_all = e->m->keyspace_hits - hits == keys; /* so none had expired earlier either */
    is_quiet = is_quiet && (found_all || is_unaffected_by_expiry(e, ND_VSHARD_NONE, &ask.commands, when, r));
    finish_optimistic_read(e, &how, &ask.commands, is_quiet, to);
}

const nd_cmdrow *locks_check_next_command(nd_engine *e, const nd_arg *commands, size_t *at, uint32_t vshard)
{
    uint32_t begin;
    if (commands->len - *at < COMMAND_HEADER || get16(commands->ptr + *at + 2) != vshard)
        return NULL;
    const nd_cmdrow *row = nd_cmdtab_by_id(e->tab, get16(commands->ptr + *at));
    *at += 4;
    const uint32_t argc = decode_args(e, commands->ptr, commands->len, at);
    const nd_cmdrow *inner = row && argc ? nd_cmdtab_unwrap_once(e->tab, row, e->argv, argc, &begin) : NULL;
    const bool runs = inner && row->fn && inner->fn && !(row->flags & ND_CMD_TXN);
    return runs && nd_cmdrow_arity_fits(inner, argc - begin) ? row : NULL;
}

static bool commands_are_well_formed(nd_engine *e, const nd_arg *commands, uint32_t vshard)
{
    for (size_t at = 0; at < commands->len;)
        if (!locks_check_next_command(e, commands, &at, vshard))
            return false;
    return true;
}

static bool group_step_is_well_formed(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv,
                                      uint32_t argc)
{
    const bool has_slices = row == e->group_slices_row;
    if (!nd_cmdrow_arity_fits(row, argc) || argv[1].len != ND_TX_BYTES || !argv[argc - 1].len)
        return false;
    if (has_slices ? argv[2].len != 0 && argv[2].len != 8
                   : argv[2].len / 2 != 1 || argv[2].ptr[0] & ~TERMS_EACH_WATCH || argv[2].ptr[1])
        return false;
    step_walk w = walk_group_step(e, row, argv);
    for (vshard_step step; next_vshard_step(&w, &step); vshard = step.vshard + 1)
        if (step.vshard < vshard || step.vshard >= ND_VSHARDS ||
            (has_slices && !commands_are_well_formed(e, &step.encoded, step.vshard)))
            return false;
    return w.rest.len == 0;
}

bool locks_are_well_formed(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc)
{
    if (is_group_step(e, row))
        return group_step_is_well_formed(e, row, vshard, argv, argc);
    if (row == e->optimistic_read_row)
        return argc == 3 && (argv[1].len == HOW_BYTES || argv[1].len == HOW_UNTIMED_BYTES) &&
               commands_are_well_formed(e, &argv[2], vshard);
    if (row == e->slice_row)
        return argc == 3 && argv[1].len == ND_TX_BYTES && commands_are_well_formed(e, &argv[2], vshard);
    return argc == 5 && argv[1].len == ND_TX_BYTES && watches_are_well_formed(&argv[3]) &&
           commands_are_well_formed(e, &argv[4], vshard);
}

bool locks_handle_request(nd_engine *e, const vshard_request *req)
{
    const locks *k = e->locks;
    if (req->row != e->lock_row && req->row != e->slice_row && req->row != e->optimistic_read_row &&
        req->row != e->worker_read_row && !is_group_step(e, req->row))
        return false;
    if (!k->known)
        locks_load(e);
    if (req->row == e->lock_row)
        handle_lock_request(e, req);
    else if (req->row == e->slice_row)
        handle_slice_request(e, req);
    else if (req->row == e->group_locks_row)
        handle_group_locks(e, req);
    else if (req->row == e->group_slices_row)
        handle_group_slices(e, req);
    else if (req->row == e->worker_read_row)
        handle_worker_read(e, req->argv, req->to);
    else
        handle_optimistic_read(e, req);
    return true;
}

/* ---- applying log entries ---- */

static void list_rows_of_step(nd_engine *e, uint32_t vshard, nd_arg commands, nd_prefetch_list *rows)
{
    const txn_request slice = {.commands = commands};
    command c;
    size_t at = 0;
    prefetch_lock_state(&e->locks->v[vshard]);
    nd_lock_list_for_prefetch(e->store, rows, vshard);
    for (uint32_t n = 0; n < PREFETCHED_COMMANDS && next_command(e, &slice, &at, &c); n++)
        if (c.row != e->time_row && c.argc > 1)
            nd_store_list_for_prefetch(e->store, rows, vshard, ND_TYPE_STRING, &c.argv[1]);
}

void locks_list_rows_for_prefetch(nd_engine *e, const batch *b, nd_prefetch_list *rows)
{
    for (const op *o = b->ops; o < b->ops + b->n_ops; o++) {
        if (o->row == e->lock_row)
            list_rows_of_step(e, o->vshard, (nd_arg){0}, rows);
        else if (o->row == e->slice_row)
            list_rows_of_step(e, o->vshard, batch_request_of(e, b, o).argv[2], rows);
    }
}

void locks_prefetch_group_step(nd_engine *e, step_walk w, uint32_t end)
{
    nd_prefetch_list rows;
    rows.n = 0;
    for (vshard_step step; next_vshard_step(&w, &step) && step.vshard < end;)
        list_rows_of_step(e, step.vshard, w.has_slices ? step.encoded : (nd_arg){0}, &rows);
    nd_store_prefetch_list(&rows);
}

/* Call when a lock request or slice has been applied. The stored lock `held` becomes the in-memory state, unless a lock
 * request is still on its way and may open it. Requests are repeated, refused and overtaken, so any of them may. */
static void sync_lock_state(nd_engine *e, uint32_t vshard, const nd_lock *held)
{
    vshard_lock *v = &e->locks->v[vshard];
    if (!e->locks->terms[group_number_of_vshard(e, vshard)] || e->unapplied_locks[vshard])
        return;
    if (held->open && (v->state == STATE_UNLOCKED || nd_tx_cmp(&held->last, &v->tx) != 0))
        adopt_stored_lock(v, held);
    v->covered = v->keys;
    set_lock_state(e, vshard, held->open ? STATE_LOCKED : STATE_UNLOCKED);
}

static void apply_lock(nd_engine *e, uint32_t vshard, const nd_arg *argv, uint32_t argc, const entry_time *when,
                       nd_reply *reply)
{
    const nd_arg watches = argv[3], reads = argv[4];
    const bool of_batch = lock_request_flags(&argv[2]) & TERMS_EACH_WATCH;
    const size_t begun = reply->len;
    nd_tx tx;
    run(e, e->lock_row, vshard, argv, argc, when, reply);
    const nd_lock held = read_stored_lock(e, vshard);
    if (e->fatal || !nd_tx_decode(&argv[1], &tx))
        return;
    const bool is_open = held.open && nd_tx_cmp(&held.last, &tx) == 0;
    sync_lock_state(e, vshard, &held);
    if (reply->discard)
        return;
    const txn_request watched = {.watches = watches};
    const bool is_valid = is_open && held.open != ND_LOCK_VOID;
    const bool holds = is_valid && (of_batch || watches_are_unchanged(e, &watched, held.now_ms));
    const bool busy = nd_tx_cmp(&held.last, &tx) < 0;
    const bool replaced = nd_tx_cmp(&held.last, &tx) > 0;
    const int64_t locked_ms =
        replaced ? nd_lock_timestamp_of_txn(e->store, vshard, &tx) : held.now_ms; /* the page is in memory */
    reply->len = begun;
    const uint8_t granted = nd_store_fence_state(e->store, vshard) > 0 ? LOCK_FENCED : LOCK_HELD;
    const uint8_t status = busy ? LOCK_BUSY : !is_open ? LOCK_OVER : holds ? granted : LOCK_WATCH_CHANGED;
    nd_reply_raw(reply, &status, 1);
    nd_reply_raw(reply, (uint64_t[2]){(uint64_t)locked_ms, vshard_version(e, vshard)}, 16);
    for (size_t at = 0; holds && of_batch && at < watches.len;) {
        const int64_t until_ms = watched_key_valid_until(e, &watched, &at, held.now_ms);
        nd_reply_raw(reply, &until_ms, sizeof until_ms);
    }
    e->place = vshard_group(e, vshard)->applied + 1; /* the index of the entry being applied */
    if (holds)
        run_commands(e, vshard, &reads, &(entry_time){when->stamp, held.now_ms, when->seed}, false, reply);
}

/* `time` is that of a group step, or empty. */
static void apply_txn_writes_and_unlock(nd_engine *e, const nd_arg *number, const vshard_step *slice,
                                        const nd_arg *time, const entry_time *when, nd_reply *reply)
{
    const uint32_t vshard = slice->vshard;
    nd_tx tx;
    entry_time then = *when;
    int ended = nd_tx_decode(number, &tx) ? nd_lock_release(e->store, vshard, &tx, &then.now_ms) : 0;
    store_failed(e, ended);
    if (time->len)
        then.now_ms = (int64_t)get64(time->ptr);
    if (ended > 0) {
        nd_reply_raw(reply, &(uint8_t){LOCK_APPLIED}, 1);
        run_counted_commands(e, vshard, &slice->encoded, time->len ? &slice->counts : NULL, &then, true, reply);
    } else if (!nd_reply_is_unheard(reply)) {
        const nd_arg repeated = reply_to_repeated_slice(e, vshard, number, &slice->encoded);
        nd_reply_raw(reply, repeated.ptr, repeated.len);
    }
    nd_lock held = {0};
    if (!ended)
        held = read_stored_lock(e, vshard);
    sync_lock_state(e, vshard, &held);
}

static void replace_reply_if_damaged(nd_engine *e, uint32_t vshard, nd_reply *reply, size_t begun)
{
    if (!disk_damage_needs_successor(e, vshard))
        return;
    reply->len = begun;
    nd_reply_error(reply, e->texts[ND_TEXT_DEPOSED]);
}

void locks_apply_protocol_command(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv,
                                  uint32_t argc, const entry_time *when, nd_reply *reply)
{
    if (row == e->lock_row) {
        apply_lock(e, vshard, argv, argc, when, reply);
    } else if (row == e->slice_row) {
        apply_txn_writes_and_unlock(e, &argv[1], &(vshard_step){.vshard = vshard, .encoded = argv[2]}, &(nd_arg){0},
                                    when, reply);
    } else {
        run(e, row, vshard, argv, argc, when, reply);
        commit_receipts_apply(e, row, argv, argc);
    }
    replace_reply_if_damaged(e, vshard, reply, 0);
}

void locks_apply_vshard_step(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, const vshard_step *step,
                             const entry_time *when, nd_reply *reply)
{
    const entry_time own = {when->stamp, when->now_ms, command_seed(when->seed, step->vshard)};
    const nd_arg none = text_arg("");
    const size_t begun = reply->len;
    if (row == e->group_locks_row)
        apply_lock(e, step->vshard, (nd_arg[]){argv[0], argv[1], argv[2], none, none}, 5, &own, reply);
    else
        apply_txn_writes_and_unlock(e, &argv[1], step, &argv[2], &own, reply);
    replace_reply_if_damaged(e, step->vshard, reply, begun);
    const group *g = replicated_group_of(e, step->vshard);
    if (g && !reply->discard && reply->len > begun && reply->buf[begun] == LOCK_APPLIED) {
        const nd_arg results = {reply->buf + begun, (uint32_t)(reply->len - begun)};
        receipts_keep(e, g, &(receipt){slice_receipt_tag(&argv[1], step->vshard), RECEIPT_REPLY, results});
    }
}

/* ---- locks that are held for too long ---- */

void locks_tick(nd_engine *e)
{
    e->locks->counting -= e->locks->counting > 0;
    for (uint32_t v = e->vshard_first; v <= e->vshard_last && e->locked_n; v++) {
        vshard_lock *c = &e->locks->v[v];
        const group *g = replicated_group_of(e, v);
        if (c->state == STATE_UNLOCKED || (g && !(g->leads && g->lease_us)) ||
            e->now_us - c->since_us < ND_HOLD_MS * 1000ull)
            continue;
        c->since_us = e->now_us;
        const nd_lock held = read_stored_lock(e, v); /* the latest request may be waiting for an earlier holder */
        coordinator_query_outcome(e, v, held.open ? &held.last : &c->tx);
    }
}
