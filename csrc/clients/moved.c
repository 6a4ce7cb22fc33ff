/* moved.c: see moved.h. */
#include "clients/moved.h"

#include <sys/socket.h>

#include "base/family.h"
#include "base/slot.h"
#include "clients/tls.h"
#include "base/num.h"

/* Redirects to the group's leader. If that is unknown or on this node, redirects to the local worker with a replica. */
void conn_reply_moved(nd_engine *e, conn *c, uint32_t slot_number, const nd_route *route)
{
    char host[ND_HOST_BYTES], text[MOVED_BYTES];
    const node_address *other = route->state == ND_ROUTE_SERVING ? find_node_address(e, route->node) : NULL;
    if (!other && !route->here) {
        const bool only_reads = c->last && (c->last->flags & ND_CMD_READ);
        (only_reads ? conn_reply_text : conn_refuse_write)(e, c, e->texts[ND_TEXT_CLUSTERDOWN]);
        return;
    }
    if (other) {
        format_moved_error(other, route->worker, c->ssl, slot_number, text, sizeof text);
        conn_reply_text(e, c, text);
        return;
    }
    uint32_t worker = route->here - 1u;
    snprintf(host, sizeof host, "%s", e->hosts[worker]);
    if (!host[0]) { /* the address that the client used also reaches the other workers */
        struct sockaddr_storage sa;
        socklen_t len = sizeof sa;
        if (getsockname(c->fd, (struct sockaddr *)&sa, &len) == 0)
            address_text(&sa, host, sizeof host);
    }
    uint32_t port = c->ssl ? e->tls->ports[worker] : e->ports[worker];
    snprintf(text, sizeof text, "MOVED %u %s:%u", slot_number, host, port);
    conn_reply_text(e, c, text);
}

bool conn_serves_slot(nd_engine *e, conn *c, const nd_arg *name)
{
    uint32_t slot_number = nd_hash_slot(name->ptr, name->len);
    nd_route route = nd_routing_table_lookup(e->page, nd_vshard_of_slot(slot_number));
    if (!route.here)
        conn_reply_moved(e, c, slot_number, &route);
    return route.here != 0;
}

static bool key_has_family(const nd_arg *key) { return nd_key_family_of(key->ptr, key->len, &(nd_arg){0}); }

static bool command_has_family_key(const nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    if (row->flags & ND_CMD_SCRIPT) {
        int64_t keys_n;
        if (argc < 3 || !nd_parse_i64(argv[2].ptr, argv[2].len, &keys_n))
            return false;
        for (uint32_t i = 3; i < argc && (int64_t)i - 3 < keys_n; i++)
            if (key_has_family(&argv[i]))
                return true;
        return false;
    }
    uint32_t at = 0;
    row = nd_cmdtab_unwrap_once(e->tab, row, argv, argc, &at);
    if (!row || !nd_cmdrow_has_keys(row) || (at && !nd_cmdrow_arity_fits(row, argc - at)))
        return false;
    for (uint32_t n = 0, k; (k = nd_cmdrow_nth_key_index(row, argv + at, argc - at, n)) != 0; n++)
        if (key_has_family(&argv[at + k]))
            return true;
    return false;
}

void conn_detect_key_families(const nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    c->in_family = (c->in_family && c->multi) || (nd_family_rule_count() && command_has_family_key(e, row, argv, argc));
}
