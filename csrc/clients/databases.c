/* databases.c: see databases.h. */
#include "clients/databases.h"

#include <string.h>

#include "base/num.h"
#include "commands/cmd_util.h"
#include "store/once.h"

void nd_engine_conn_select(nd_engine *e, uint32_t idx, uint32_t gen, uint32_t db)
{
    conn *c = idx < e->cfg.connections_max ? e->conns[idx] : NULL;
    if (c && c->origin.gen == gen)
        c->db = (uint8_t)db;
}

void databases_free(nd_engine *e)
{
    free(e->databases->argv);
    free(e->databases->keys.p);
}

bool databases_find_destination(const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, nd_arg *to)
{
    if (!(row->flags & ND_CMD_TO_DB) || argc <= 2 || !nd_key_is_reserved(argv[2].ptr, argv[2].len))
        return false;
    *to = nd_db_of_key(&argv[2]) ? argv[2] : nd_db_strip_prefix(&argv[2]);
    return true;
}

/* Parses a database number. Returns false if it is invalid, which the command's handler reports later. */
static bool parse_db_number(const nd_arg *arg, uint32_t *db)
{
    int64_t n;
    if (!nd_parse_i64(arg->ptr, arg->len, &n) || n < 0 || n >= ND_DATABASES)
        return false;
    *db = (uint32_t)n;
    return true;
}

/* Returns the target database of COPY from to [DB n] [REPLACE]. The last DB option wins. */
static uint32_t copy_target_db(const nd_arg *argv, uint32_t argc, uint32_t own)
{
    uint32_t db = own;
    for (uint32_t i = 3; i + 1 < argc; i++)
        if (cmd_is_word(&argv[i], "db") && !parse_db_number(&argv[++i], &db))
            return own;
    return db;
}

/* Appends the key with its database prefix to the buffer, which must have room. */
static nd_arg append_prefixed_key(databases *n, uint32_t db, const nd_arg *name)
{
    uint8_t *p = n->keys.p + n->keys.len;
    uint32_t prefix = nd_db_write_prefix(p, db, name->len);
    if (name->len)
        memcpy(p + prefix, name->ptr, name->len);
    n->keys.len += prefix + name->len;
    return (nd_arg){p, prefix + name->len};
}

/* Rewrites MOVE key n as MOVE from to. `to` has the reserved prefix even in database 0. */
static void rewrite_move(nd_engine *e, uint32_t own_db, nd_arg *argv, const nd_arg *name)
{
    databases *n = e->databases;
    uint32_t db;
    if (!parse_db_number(&argv[2], &db) || db == own_db)
        return;
    uint8_t *p = n->keys.p + n->keys.len;
    uint32_t prefix = nd_db_write_marker(p, db, name->len);
    if (name->len)
        memcpy(p + prefix, name->ptr, name->len);
    argv[2] = (nd_arg){p, prefix + name->len};
}

static const char *check_key_names(const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    for (uint32_t i = 0, k; (k = nd_cmdrow_nth_key_index(row, argv, argc, i)) != 0; i++)
        if (nd_key_is_reserved(argv[k].ptr, argv[k].len))
            return ND_ONCE_OWNS_TEXT;
    nd_arg to; /* only the engine may put a key in the place of MOVE's database */
    return databases_find_destination(row, argv, argc, &to) ? ND_ONCE_OWNS_TEXT : NULL;
}

const char *databases_prefix_keys(nd_engine *e, uint32_t db, const nd_cmdrow *row, const nd_arg **argv, uint32_t argc)
{
    uint32_t at;
    databases *n = e->databases;
    const nd_cmdrow *inner = nd_cmdtab_unwrap_once(e->tab, row, *argv, argc, &at);
    if (!inner || (inner->flags & (ND_CMD_PUBSUB | ND_CMD_PYTHON | ND_CMD_SCRIPT)) || !nd_cmdrow_has_keys(inner))
        return NULL;
    const uint32_t own_argc = argc - at;
    const char *error = check_key_names(inner, *argv + at, own_argc);
    if (error || (db == 0 && !(inner->flags & ND_CMD_TO_DB)))
        return error;
    size_t size = 0;
    for (uint32_t i = 0; i < argc; i++)
        size += (*argv)[i].len + ND_DB_PREFIX_BYTES;
    n->keys.len = 0;
    bytes_reserve(&n->keys, 2 * size);
    if (n->cap < argc) {
        n->cap = argc;
        n->argv = realloc(n->argv, n->cap * sizeof *n->argv);
        ND_ASSERT(n->argv);
    }
    memcpy(n->argv, *argv, argc * sizeof *n->argv);
    nd_arg *own = n->argv + at;
    bool copies = (inner->flags & ND_CMD_TO_DB) && inner->name[0] == 'c';
    uint32_t to = copies ? copy_target_db(*argv + at, own_argc, db) : db;
    for (uint32_t i = 0, k; (k = nd_cmdrow_nth_key_index(inner, *argv + at, own_argc, i)) != 0; i++)
        own[k] = append_prefixed_key(n, i ? to : db, *argv + at + k);
    if ((inner->flags & ND_CMD_TO_DB) && !copies && own_argc == 3)
        rewrite_move(e, db, own, *argv + at + 1);
    *argv = n->argv;
    return NULL;
}

bool databases_prefix_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg **argv, uint32_t argc)
{
    const char *error = databases_prefix_keys(e, c->db, row, argv, argc);
    if (error)
        conn_reply_text(e, c, error);
    c->named = *argv == e->databases->argv;
    return !error;
}
