/* routing.c: see routing.h. */
#include "groups/local/routing.h"

#include "base/slot.h"
#include "clients/conn.h"
#include "engine/entry.h"
#include "groups/coordinator/intake.h"
#include "groups/queues/forward.h"
#include "groups/scripts/call.h"
#include "groups/txn/element_move.h"

const char *txn_find_leader(nd_engine *e, txn *t, const command *c)
{
    uint32_t number = group_number_of_vshard(e, c->vshard);
    const group *g = &e->groups[number];
    bool waits = txn_may_forward(&t->to);
    if (!g->mine) /* the sending node assigns groups to workers differently */
        return e->texts[ND_TEXT_GROUPS];
    if (t->to.tag && number != group_number_of_vshard(e, t->to.seq)) /* its sender would ask the wrong group */
        return TXN_DISTRIBUTED;
    if (!g->shared || (g->leads && g->lease_us))
        return NULL;
    if (!waits && !g->leads)
        return not_leader_error(e, g, c->row, c->argv, c->argc, t->to.tls, e->txns->text);
    if (t->to.src & SRC_REMOTE && number != group_number_of_vshard(e, t->to.seq))
        /* The sending node forwarded the transaction to the leader of a different group. */
        return TXN_DISTRIBUTED;
    if (t->away == ND_VSHARD_NONE)
        t->away = c->vshard;
    return NULL;
}

/* Sets t->locked if the command or watched key conflicts with the vShard's lock, so that the transaction must wait. */
static void check_lock_conflict(const nd_engine *e, txn *t, const command *c)
{
    if (!e->locked_n || t->locked != ND_VSHARD_NONE ||
        locks_blocking_vshard(e, e->exec_row, c->vshard) == ND_VSHARD_NONE)
        return;
    const bool passes = c->row == e->watch_row ? !locks_block_watched_key(e, c->vshard, &c->argv[1])
                                               : locks_allow_command(e, c->row, c->vshard, c->argv, c->argc);
    if (!passes)
        t->locked = c->vshard;
}

const char TXN_DISTRIBUTED[] = "distributed";

/* Adds a group to the transaction's set. Returns true if the transaction must now become a distributed one. */
static bool add_group_to_txn(const nd_engine *e, txn *t, uint32_t number)
{
    const bool several = t->keyed && !group_set_contains(&t->groups, number);
    t->keyed = true;
    group_set_add(&t->groups, number);
    return several && e->shared_n;
}

void txn_refuse_or_distribute(nd_engine *e, const txn *t, const char *error)
{
    bool writes = false;
    command c;
    for (size_t at = 0; next_command(e, &t->ask, &at, &c);)
        writes |= (c.row->flags & ND_CMD_WRITE) != 0;
    if (error != TXN_DISTRIBUTED)
        deliver_error(e, &t->to, error);
    else
        coordinator_submit(e, &t->ask, writes, &t->to);
}

/* Adds the group and log size of one command on c->vshard to the transaction. Returns NULL, or the error that prevents
 * the group from running the command. */
static const char *add_command_group_and_size(nd_engine *e, txn *t, const command *c)
{
    uint32_t number = group_number_of_vshard(e, c->vshard);
    const group *g = &e->groups[number];
    check_lock_conflict(e, t, c);
    if (add_group_to_txn(e, t, number))
        return TXN_DISTRIBUTED;
    if (c->row->flags & ND_CMD_WRITE) {
        t->wide |= t->writes && number != t->group;
        t->group = number;
        t->writes = true;
    }
    if (txn_logs_command(&t->to, c))
        t->size += logged_command_size(c->argv, c->argc);
    const char *halted = halt_error_unless_forwardable(g, txn_may_forward(&t->to));
    if (!halted && (!g->shared || g->leads))
        halted = disk_damage_text(e, c->vshard);
    if (halted) {
        e->m->halted_refusals++;
        return halted;
    }
    return txn_find_leader(e, t, c);
}

/* Adds the watched keys' groups to the transaction. One worker must lead all of the transaction's groups. */
static const char *add_watched_key_groups(nd_engine *e, txn *t)
{
    uint64_t mark;
    int existed;
    const char *error = NULL;
    nd_arg argv[2] = {{(const uint8_t *)"watch", 5}};
    command c = {.row = e->watch_row, .argc = 2, .argv = argv};
    for (size_t at = 0; !error && at < t->ask.watches.len;) {
        argv[1] = next_watch(&t->ask, &at, &mark, &c.vshard, &existed);
        check_lock_conflict(e, t, &c);
        if (add_group_to_txn(e, t, group_number_of_vshard(e, c.vshard)))
            return TXN_DISTRIBUTED;
        if (e->shared_n)
            error = txn_find_leader(e, t, &c);
    }
    return error;
}

/* Adds the groups of both keys of an element move, such as LMOVE, between vShards. Like a script, the move runs
 * speculatively before it is logged. */
static const char *add_element_move_groups(nd_engine *e, txn *t, const command *c)
{
    const char *error = NULL;
    command part = *c;
    t->tried = true;
    for (uint32_t key = 1; key <= 2 && !error; key++) {
        part.vshard = nd_vshard_of_key(&c->argv[key]);
        error = add_command_group_and_size(e, t, &part);
    }
    return error;
}

const char *txn_find_groups_and_size(nd_engine *e, txn *t)
{
    command c;
    const char *error = NULL;
    bool borrows = false;
    t->size = 0;
    t->any_flags = 0;
    t->all_flags = UINT32_MAX;
    t->keyed = false;
    t->groups = (group_set){0};
    t->away = t->locked = ND_VSHARD_NONE;
    for (size_t at = 0; !error && next_command(e, &t->ask, &at, &c);) {
        t->needs_space |= (c.row->flags & ND_CMD_DENYOOM) != 0;
        const bool follows_write = t->any_flags & ND_CMD_WRITE;
        t->any_flags |= c.row->flags;
        t->all_flags &= c.row->flags;
        if (t->ask.is_run && follows_write && !e->locked_n) /* it has the same vShard */
            continue;
        t->tried |= c.row == e->call_row || is_pipeline_separator(&c);
        borrows |= needs_workspace(&c);
        if (c.vshard != ND_VSHARD_NONE)
            error = add_command_group_and_size(e, t, &c);
        else if ((t->ask.n == 1 || t->tried) && is_cross_vshard_list_or_set_move(&c))
            error = add_element_move_groups(e, t, &c);
        for (uint32_t i = 1; is_split_across_vshards(&c) && !error && i < key_args_end_index(&c);
             i += (uint32_t)c.row->key_step) {
            nd_arg argv[ND_CMD_PART_ARGS];
            command part = {.row = c.row, .argv = argv};
            part.argc = single_key_command(&c, i, argv, &part.vshard);
            error = add_command_group_and_size(e, t, &part);
        }
    }
    if (!error && borrows && !t->tried) /* the last release sends JSON.MSET here, since it divides that by key */
        return TXN_DISTRIBUTED;
    t->size = t->ask.is_run ? t->ask.commands.len : t->size;
    t->writes |= t->tried; /* a speculative run may write; that is known only afterwards */
    if (!error)
        error = add_watched_key_groups(e, t);
    if (error || t->away != ND_VSHARD_NONE || t->locked != ND_VSHARD_NONE)
        return error;
    if (t->size > TXN_BYTES_MAX)
        return "ERR this is more than 17 MiB of writes at once: send it in several parts";
    if (!t->writes || !t->needs_space || e->refuse < 0)
        return NULL;
    e->m->overload_refusals++;
    return e->texts[e->refuse];
}

const char *txn_find_script_leader(nd_engine *e, txn *t, const script_call *call)
{
    t->away = t->locked = ND_VSHARD_NONE;
    if (call->keys_n == 0)
        return NULL;
    nd_arg argv[2] = {{(const uint8_t *)"watch", 5}, call->argv[0]};
    const command c = {.row = e->watch_row, .vshard = nd_vshard_of_key(&argv[1]), .argc = 2, .argv = argv};
    const group *g = vshard_group(e, c.vshard);
    const char *halted = halt_error_unless_forwardable(g, txn_may_forward(&t->to));
    return halted ? halted : txn_find_leader(e, t, &c);
}
