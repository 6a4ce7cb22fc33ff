/* owned_keys.c: see owned_keys.h. */
#define _GNU_SOURCE
#include "clients/owned_keys.h"

#include <stdio.h>
#include <string.h>

#include "clients/access.h"
#include "clients/databases.h"
#include "store/table_usage.h"

#define NOT_KNOWN "TRYAGAIN this worker is still receiving the cluster's tables: try again in a moment"
#define FLUSH_IN_MULTI "ERR inside MULTI, a flush would also empty the SQL tables: send it on its own"

void nd_engine_set_owned_tables(nd_engine *e, const char *names)
{
    free(e->access->owned_tables);
    e->access->owned_tables = *names ? strdup(names) : NULL;
    ND_ASSERT(e->access->owned_tables || !*names);
}

/* Returns the length of the table's name in a protected key, or 0. */
static size_t table_name_length(const char *names, const nd_arg *key)
{
    return names && nd_has_table_prefix(key)
               ? nd_listed_table_name_length(&(nd_arg){(const uint8_t *)names, (uint32_t)strlen(names)}, key)
               : 0;
}

bool is_sql_owned_key(const nd_engine *e, const nd_arg *key)
{
    return table_name_length(e->access->owned_tables, key) > 0;
}

static const char *protected_key_error(access_state *a, const nd_arg *key)
{
    const size_t len = table_name_length(a->owned_tables, key);
    if (len == 0)
        return NULL;
    if (*a->owned_tables == '?')
        return NOT_KNOWN;
    snprintf(a->owned_error, sizeof a->owned_error,
             "ERR this key belongs to the SQL table \"%.*s\": change it with SQL", (int)len,
             (const char *)key->ptr + ND_TABLE_PREFIX_BYTES);
    for (char *p = a->owned_error; (p = strpbrk(p, "\r\n")) != NULL;)
        *p = ' ';
    return a->owned_error;
}

const char *queued_flush_error(const nd_engine *e, bool covers_database_0)
{
    const char *names = covers_database_0 ? e->access->owned_tables : NULL;
    return !names ? NULL : *names == '?' ? NOT_KNOWN : FLUSH_IN_MULTI;
}

const char *sql_owned_key_error(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    uint32_t at;
    if (!e->access->owned_tables || !(row->flags & ND_CMD_WRITE))
        return NULL;
    const nd_cmdrow *inner = nd_cmdtab_unwrap_once(e->tab, row, argv, argc, &at);
    if (!inner || !nd_cmdrow_arity_fits(inner, argc - at))
        return NULL;
    const char *error = NULL;
    for (uint32_t n = 0, k; !error && (k = nd_cmdrow_nth_key_index(inner, argv + at, argc - at, n)) != 0; n++)
        error = nd_cmdrow_writes_key(inner, n) ? protected_key_error(e->access, &argv[at + k]) : NULL;
    nd_arg to;
    return !error && databases_find_destination(inner, argv + at, argc - at, &to) ? protected_key_error(e->access, &to)
                                                                                  : error;
}
