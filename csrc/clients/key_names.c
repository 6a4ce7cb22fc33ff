/* key_names.c: see key_names.h. */
#include "clients/key_names.h"

#include <stdlib.h>
#include <string.h>

#include "store/table_usage.h"

static bool begins_with(const nd_arg *text, const char *prefix)
{
    return text->len >= strlen(prefix) && memcmp(text->ptr, prefix, strlen(prefix)) == 0;
}

bool key_name_is_visible(const nd_acl_user *u, const nd_arg *name)
{
    return !u || u->unrestricted || !nd_has_table_prefix(name) || acl_may_read_row(u, name);
}

uint64_t key_names_filter(const nd_acl_user *u, uint8_t *names, uint64_t *len)
{
    if (!u || u->unrestricted)
        return 0;
    uint64_t kept = 0, removed = 0;
    for (uint64_t at = 0; at < *len;) {
        char *line_end;
        const uint32_t name_len = (uint32_t)strtoul((const char *)names + at + 1, &line_end, 10);
        const nd_arg name = {(const uint8_t *)line_end + 2, name_len};
        const uint64_t size = (uint64_t)(name.ptr - (names + at)) + name.len + 2;
        ND_ASSERT(size <= *len - at);
        if (key_name_is_visible(u, &name)) {
            memmove(names + kept, names + at, size);
            kept += size;
        } else {
            removed++;
        }
        at += size;
    }
    *len = kept;
    return removed;
}

static nd_arg text_after(const nd_arg *text, char delimiter)
{
    const uint8_t *at = text->len ? memchr(text->ptr, delimiter, text->len) : NULL;
    return at ? (nd_arg){at + 1, text->len - (uint32_t)(at + 1 - text->ptr)} : (nd_arg){0};
}

nd_arg key_name_in_event(const nd_arg *channel, const nd_arg *message)
{
    if (begins_with(channel, "__keyevent@"))
        return *message;
    if (begins_with(channel, "__keyspace@"))
        return text_after(channel, ':');
    return begins_with(channel, "__fence__:") ? text_after(message, ' ') : (nd_arg){0};
}
