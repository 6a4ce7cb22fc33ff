/* error_stats.c: see error_stats.h. */
#include "clients/error_stats.h"

#include <string.h>

static bool is_word_byte(char b)
{
    return (b >= 'A' && b <= 'Z') || (b >= 'a' && b <= 'z') || (b >= '0' && b <= '9') || b == '_';
}

void error_stats_count(nd_engine *e, const conn *c, const void *text, size_t n)
{
    if (c->sidecar)
        return;
    nd_error_row *row = e->m->info.errors, *last = row + ND_ERROR_ROWS - 1;
    const char *p = text;
    char code[sizeof row->code] = {0};
    size_t len = 0;
    while (len < n && len < sizeof code - 1 && is_word_byte(p[len]))
        len++;
    const bool has_code = len && len < n && p[len] == ' ';
    memcpy(code, has_code ? p : "ERR", has_code ? len : 3);
    while (row < last && row->count && strcmp(row->code, code) != 0)
        row++;
    if (!row->count)
        snprintf(row->code, sizeof row->code, "%s", row == last ? "OTHER" : code);
    __atomic_store_n(&row->count, row->count + 1, __ATOMIC_RELEASE); /* a reader that sees it also sees the code */
}
