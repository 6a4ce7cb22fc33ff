/* cold_rows.c: see cold_rows.h. */
#include "turn/cold_rows.h"

#include "base/num.h"
#include "clients/clients.h"
#include "clients/databases.h"
#include "groups/queues/parking.h"
#include "turn/front.h"

/* Two kinds of commands cannot be dispatched again: the attempts of a blocked client, and a command whose reply is
 * being skipped. */
static bool begin_probe(nd_engine *e, conn *c, probe *p)
{
    const dest to = front_reply_destination(e, c);
    return !c->waiting && !c->solo && c->quiet < ND_QUIET_NEXT && parking_begin_disk_probe(e, &c->origin, &to, p);
}

static void probe_later_command(const probe *p, const conn *c, const nd_arg *argv, uint32_t argc)
{
    const uint32_t db = c->db;
    uint64_t keys;
    const nd_cmdrow *row = nd_cmdtab_find(p->e->tab, argv, argc);
    if (!row || (row->flags & (ND_CMD_INTERNAL | ND_CMD_ONCE)) || !nd_cmdrow_arity_fits(row, argc))
        return;
    if (!c->unrestricted && (!c->user || acl_check_command(c->user, row, argv, argc, &(uint32_t){0}) != ND_ACL_OK))
        return;
    if (!(row->flags & ND_CMD_SCRIPT)) {
        if (!databases_prefix_keys(p->e, db, row, &argv, argc))
            parking_probe_pipelined_command(p, row, argv, argc);
    } else if (argc > 3 && nd_parse_u64(argv[2].ptr, argv[2].len, &keys) && keys <= argc - 3) {
        probe_declared_keys(p, db, argv + 3, (uint32_t)keys);
    }
}

/* Prefetches for the commands behind the one that is being dispatched. It stops at an inline command, which can be
 * scanned only once. */
static void probe_pipeline(const probe *p, const conn *c)
{
    nd_engine *e = p->e;
    const databases current = *e->databases; /* may hold the arguments of the waiting command */
    look_ahead_budget budget = {0};
    nd_resp scan;
    *e->databases = (databases){0};
    nd_resp_init(&scan);
    for (size_t at = 0; at < e->rest_n && e->rest[at] == '*' && parking_spend_lookahead_budget(&budget);
         nd_resp_next(&scan)) {
        const int64_t used = nd_resp_scan(&scan, e->rest + at, e->rest_n - at);
        if (used <= 0 || scan.argc == 0)
            break;
        at += (size_t)used;
        probe_later_command(p, c, scan.argv, scan.argc);
    }
    nd_resp_free(&scan);
    databases_free(e);
    *e->databases = current;
}

static bool end_probe(nd_engine *e, conn *c, const probe *p)
{
    const dest to = front_reply_destination(e, c);
    if (parking_should_prefetch(p))
        probe_pipeline(p, c);
    if (!parking_end_disk_probe(p, &to))
        return false;
    c->timing.known_reason = ND_WAIT_DISK_READS + 1;
    e->m->by_command[c->last->number].calls--; /* the command is counted when it is dispatched again */
    return true;
}

bool cold_rows_park_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    probe p;
    if (!begin_probe(e, c, &p))
        return false;
    probe_command(&p, row, ND_VSHARD_NONE, argv, argc);
    return end_probe(e, c, &p);
}

bool cold_rows_park_transaction(nd_engine *e, conn *c, const bytes *commands, const bytes *watches)
{
    probe p;
    if (!begin_probe(e, c, &p))
        return false;
    const nd_arg queued = bytes_view(commands), watched = bytes_view(watches);
    probe_watches(&p, &watched);
    probe_commands(&p, &queued);
    return end_probe(e, c, &p);
}

bool cold_rows_park_script(nd_engine *e, conn *c, const script_call *call)
{
    probe p;
    /* A script that Python has prepared would lose its key lists. */
    if (call->keys_n == 0 || c->asked || !begin_probe(e, c, &p))
        return false;
    probe_declared_keys(&p, call->db, call->argv, call->keys_n);
    return end_probe(e, c, &p);
}

bool cold_rows_save_command(conn *c, const nd_arg *argv, uint32_t argc)
{
    if (c->scan.want > 0)
        return false;
    conn_save_command(c, argv, argc);
    c->solo = SOLO_WAITS;
    return true;
}
