/* element_move.c: see element_move.h. */
#include "groups/txn/element_move.h"

#include <stdio.h>
#include <string.h>
#include <strings.h>

#include "base/slot.h"
#include "engine/entry.h"
#include "groups/requests/encoding.h"
#include "groups/txn/series_rules.h"

#define WRONG_TYPE "WRONGTYPE Operation against a key holding the wrong kind of value"

/* Parses LEFT or RIGHT. Returns false for any other word. */
static bool parse_side(const nd_arg *word, bool *left)
{
    *left = word->len == 4 && strncasecmp((const char *)word->ptr, "left", 4) == 0;
    return *left || (word->len == 5 && strncasecmp((const char *)word->ptr, "right", 5) == 0);
}

bool element_move_parse(const command *c, element_move *m)
{
    const uint32_t traits = c->row->traits;
    if (!(traits & (ND_TRAIT_MOVES_ELEMENT | ND_TRAIT_MOVES_MEMBER)))
        return series_rule_parse(c, m);
    *m = (element_move){
        .from = c->argv[1], .to = c->argv[2], .of_list = traits & ND_TRAIT_MOVES_ELEMENT, .to_left = true};
    if (!m->of_list)
        m->member = c->argv[3];
    return !(traits & ND_TRAIT_NAMES_ENDS) ||
           (parse_side(&c->argv[3], &m->from_left) && parse_side(&c->argv[4], &m->to_left));
}

bool is_cross_vshard_list_or_set_move(const command *c)
{
    element_move m;
    return needs_workspace(c) && element_move_parse(c, &m) && !m.rule;
}

static void append_command(const nd_engine *e, bytes *to, const char *name, const nd_arg *key, const nd_arg *value)
{
    const nd_arg argv[3] = {text_arg(name), *key, value ? *value : *key};
    const nd_cmdrow *row = nd_cmdtab_find(e->tab, argv, 1);
    ND_ASSERT(row);
    log_encode(to, row->id, (uint16_t)nd_vshard_of_key(key), argv, value ? 3 : 2);
}

void element_move_add_reads(const nd_engine *e, const element_move *m, uint32_t skipped, bytes *from, bytes *to)
{
    if (m->rule) {
        series_rule_add_reads(e, m, from, to);
        return;
    }
    char index[24];
    snprintf(index, sizeof index, "%lld", m->from_left ? (long long)skipped : -1 - (long long)skipped);
    const nd_arg place = text_arg(index);
    append_command(e, from, "type", &m->from, NULL);
    append_command(e, to, "type", &m->to, NULL);
    /* This read fails on a key of the wrong type, but element_move_compute_writes checks the TYPE replies first. */
    append_command(e, from, m->of_list ? "lindex" : "sismember", &m->from, m->of_list ? &place : &m->member);
}

/* Returns the n-th of the length-prefixed replies. */
static nd_arg nth_reply(const bytes *all, uint32_t n)
{
    size_t at = 0;
    while (n--)
        at += 4 + get32(all->p + at);
    return (nd_arg){all->p + at + 4, get32(all->p + at)};
}

static bool reply_equals(const nd_arg *reply, const char *what)
{
    return reply->len == strlen(what) && memcmp(reply->ptr, what, reply->len) == 0;
}

bool element_move_compute_writes(nd_engine *e, const element_move *m, const bytes *from, const bytes *to, bytes *take,
                                 bytes *give)
{
    if (m->rule)
        return series_rule_compute_writes(e, m, from, to, take, give);
    return element_move_plan_list_or_set_writes(
        e, m, &(move_inputs){nth_reply(from, 0), nth_reply(to, 0), nth_reply(from, 1)}, take, give);
}

bool element_move_plan_list_or_set_writes(nd_engine *e, const element_move *m, const move_inputs *in, bytes *take,
                                          bytes *give)
{
    const char *wanted = m->of_list ? "+list\r\n" : "+set\r\n";
    const nd_arg source = in->source_type, target = in->target_type, found = in->found;
    nd_reply *r = &e->reply;
    r->len = 0;
    if (reply_equals(&source, "+none\r\n")) {
        if (m->of_list)
            nd_reply_nil(r);
        else
            nd_reply_int(r, 0);
        return false;
    }
    if (!reply_equals(&source, wanted) || !(reply_equals(&target, wanted) || reply_equals(&target, "+none\r\n"))) {
        nd_reply_error(r, WRONG_TYPE);
        return false;
    }
    if (reply_equals(&found, "-" TXN_LEFT_OUT "\r\n")) {
        nd_reply_error(r, "ERR the element is larger than output_bytes_max, and was not moved");
        return false;
    }
    nd_reply_raw(r, found.ptr, found.len); /* the LINDEX or SISMEMBER reply is also the client's */
    if (found.ptr[0] == '-')
        return false;
    if (!m->of_list) {
        if (reply_equals(&found, ":0\r\n"))
            return false;
        append_command(e, take, "srem", &m->from, &m->member);
        append_command(e, give, "sadd", &m->to, &m->member);
        return true;
    }
    const uint8_t *end = memchr(found.ptr, '\n', found.len);
    ND_ASSERT(found.ptr[0] == '$' && end);
    const nd_arg element = {end + 1, (uint32_t)strtoull((const char *)found.ptr + 1, NULL, 10)};
    append_command(e, take, m->from_left ? "lpop" : "rpop", &m->from, NULL);
    append_command(e, give, m->to_left ? "lpush" : "rpush", &m->to, &element);
    return true;
}
