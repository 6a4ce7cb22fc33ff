/* cmd_string_if.c: conditional string commands: DIGEST, DELEX, DELIFEQ, MSETEX, INCREX. Replies and error texts are
 * those of Redis 8.8, for DELIFEQ those of Valkey 9.
 */
#include <float.h>
#include <math.h>

#include "commands/string_options.h"
#include "commands/typed.h"

static void cmd_digest(nd_cmd *c)
{
    nd_row row;
    char text[STRING_DIGEST_CHARS + 1];
    const int found = cmd_lookup_string(c, &c->argv[1], &row);
    if (found == 0)
        nd_reply_nil(c->reply);
    if (found != 1)
        return;
    string_digest(&row, text);
    nd_reply_bulk(c->reply, text, STRING_DIGEST_CHARS);
}

static void delete_key_if(nd_cmd *c, int holds)
{
    if (holds == 1 && cmd_del(c, &c->argv[1]) < 0)
        return;
    if (holds >= 0)
        nd_reply_int(c->reply, holds);
}

static void cmd_delex(nd_cmd *c)
{
    nd_row row;
    string_parsed_options when = {0};
    const int found = c->argc == 2   ? cmd_lookup_header(c, &c->argv[1], true, &row)
                      : c->argc == 4 ? cmd_lookup(c, &c->argv[1], &row)
                                     : -1;
    if (c->argc != 2 && c->argc != 4) {
        cmd_wrong_arity(c, "delex");
    } else if (found == 1 && c->argc == 4 && row.type != ND_TYPE_STRING) {
        nd_reply_error(c->reply, "ERR Key should be of string type if conditions are specified");
    } else if (found == 1 && c->argc == 4) {
        if (string_parse_condition(&c->argv[2], &c->argv[3], &when))
            delete_key_if(c, string_conditions_hold(c, &when, &row));
        else
            nd_reply_error(c->reply, "ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
    } else if (found >= 0) {
        delete_key_if(c, found);
    }
}

static void cmd_delifeq(nd_cmd *c)
{
    nd_row row;
    const string_parsed_options when = {.bits = OPT_IFEQ, .other = &c->argv[2]};
    const int found = cmd_lookup_string(c, &c->argv[1], &row);
    if (found >= 0)
        delete_key_if(c, string_conditions_hold(c, &when, found ? &row : NULL));
}

/* ---- MSETEX ---- */

/* Whether NX or XX holds for all keys. */
static bool condition_holds_for_all_keys(nd_cmd *c, const string_parsed_options *o, uint32_t end)
{
    nd_row row;
    for (uint32_t i = 2; i < end && (o->bits & (OPT_NX | OPT_XX)) != 0 && !c->fatal; i += 2)
        if (string_conditions_hold(c, o, cmd_lookup_header(c, &c->argv[i], false, &row) == 1 ? &row : NULL) != 1)
            return false;
    return true;
}

static void cmd_msetex(nd_cmd *c)
{
    string_parsed_options opt;
    int64_t expire_ms = 0;
    const int64_t n = cmd_arg_in_range(c, 1, 1, INT32_MAX, "ERR invalid numkeys value");
    if (2 * n > (int64_t)c->argc - 2)
        cmd_error(c, "ERR wrong number of key-value pairs");
    if (cmd_stopped(c))
        return;
    const uint32_t end = 2 + 2 * (uint32_t)n;
    if (!string_parse_options(c, end, OPTS_OF_MSETEX, &opt) ||
        (opt.time && !cmd_parse_expiry(c, opt.time, opt.unit, "msetex", &expire_ms)))
        return;
    const bool holds = condition_holds_for_all_keys(c, &opt, end);
    for (uint32_t i = 2; i < end && holds && !c->fatal; i += 2) {
        nd_row row;
        int64_t until = expire_ms;
        if ((opt.bits & OPT_KEEPTTL) != 0 && cmd_lookup_header(c, &c->argv[i], false, &row) == 1)
            until = row.expire_ms;
        if (expire_ms && expire_ms <= c->now_ms)
            cmd_del(c, &c->argv[i]);
        else
            cmd_put(c, &c->argv[i], c->argv[i + 1].ptr, c->argv[i + 1].len, until);
    }
    cmd_reply_int(c, holds);
}

/* ---- INCREX ---- */

typedef struct increx_options {
    bool by_float, saturate, only_new, persist;
    uint32_t by, lower, upper, time; /* argument indexes; 0 = not given */
    cmd_unit unit;
} increx_options;

typedef struct bounds { /* for integers and floats; integers are exact in a long double */
    long double by, lower, upper;
} bounds;

static bool parse_time_unit(const nd_arg *word, cmd_unit *unit)
{
    static const char *const words[] = {"ex", "px", "exat", "pxat"};
    static const cmd_unit units[] = {CMD_SECONDS, CMD_MILLISECONDS, CMD_AT_SECONDS, CMD_AT_MILLISECONDS};
    uint32_t i = 0;
    while (i < 4 && !cmd_is_word(word, words[i]))
        i++;
    if (i < 4)
        *unit = units[i];
    return i < 4;
}

/* Parses INCREX's options. Each may occur once, and must have its value. */
static increx_options parse_increx(nd_cmd *c)
{
    increx_options g = {0};
    bool *flag;
    for (uint32_t i = 2; i < c->argc && !cmd_stopped(c); i++) {
        const nd_arg *word = cmd_arg(c, i);
        const bool by_float = cmd_is_word(word, "byfloat");
        uint32_t *value = by_float || cmd_is_word(word, "byint") ? &g.by
                          : cmd_is_word(word, "lbound")          ? &g.lower
                          : cmd_is_word(word, "ubound")          ? &g.upper
                          : parse_time_unit(word, &g.unit)       ? &g.time
                                                                 : NULL;
        flag = cmd_is_word(word, "saturate")  ? &g.saturate
               : cmd_is_word(word, "enx")     ? &g.only_new
               : cmd_is_word(word, "persist") ? &g.persist
                                              : NULL;
        if (value ? *value || i + 1 == c->argc : !flag || *flag) {
            cmd_error(c, ERR_SYNTAX);
        } else if (value) {
            *value = ++i;
            g.by_float |= by_float;
        } else {
            *flag = true;
        }
    }
    if (g.persist && (g.time || g.only_new))
        cmd_error(c, ERR_SYNTAX);
    return g;
}

/* Parses the number in argv[i], or returns `none` if the option was not given. */
static long double parse_number_option(nd_cmd *c, const increx_options *g, uint32_t i, const char *what,
                                       long double none)
{
    int64_t whole = 0;
    long double v = none;
    if (i && !g->by_float) {
        if (!nd_parse_i64(cmd_arg(c, i)->ptr, cmd_arg(c, i)->len, &whole))
            cmd_errorf(c, "ERR %s is not an integer or out of range", what);
        v = whole;
    } else if (i && !nd_parse_long_double(cmd_arg(c, i)->ptr, cmd_arg(c, i)->len, &v)) {
        cmd_errorf(c, "ERR %s is not a valid float", what);
    }
    return v;
}

static bounds parse_bounds(nd_cmd *c, const increx_options *g)
{
    const long double least = g->by_float ? -ND_LONG_DOUBLE_MAX : INT64_MIN;
    const long double most = g->by_float ? ND_LONG_DOUBLE_MAX : INT64_MAX;
    bounds b = {.by = parse_number_option(c, g, g->by, "Increment", 1)};
    if (isinf(b.by))
        cmd_error(c, "ERR BYFLOAT increment cannot be Infinity");
    b.lower = parse_number_option(c, g, g->lower, "LBOUND", least);
    b.upper = parse_number_option(c, g, g->upper, "UBOUND", most);
    if (b.lower > b.upper)
        cmd_error(c, "ERR LBOUND can't be greater than UBOUND");
    b.lower = b.lower < least ? least : b.lower;
    b.upper = b.upper > most ? most : b.upper;
    if (g->only_new && !g->time)
        cmd_error(c, "ERR ENX flag requires an expiration");
    return b;
}

static void reply_increx(nd_cmd *c, const increx_options *g, long double v)
{
    char text[ND_LONG_DOUBLE_CHARS + 3];
    if (!g->by_float) {
        cmd_reply_int(c, (int64_t)v);
    } else if (c->reply->resp != 2) {
        text[0] = ',';
        uint32_t len = 1 + nd_print_long_double(text + 1, v);
        memcpy(text + len, "\r\n", 2);
        nd_reply_raw(c->reply, text, len + 2);
    } else {
        nd_reply_bulk(c->reply, text, nd_print_long_double(text, v));
    }
}

/* Stores the new value with its expiry. */
static void store_increx(nd_cmd *c, const increx_options *g, long double v, int64_t before_ms, int64_t time_ms)
{
    char text[ND_LONG_DOUBLE_CHARS];
    const uint32_t len = g->by_float ? nd_print_long_double(text, v) : nd_print_i64(text, (int64_t)v);
    const bool retimed = g->time && !(g->only_new && before_ms);
    if (retimed && time_ms <= c->now_ms)
        cmd_del(c, cmd_arg(c, 1));
    else
        cmd_put(c, cmd_arg(c, 1), text, len, retimed ? time_ms : g->persist ? 0 : before_ms);
}

static void cmd_increx(nd_cmd *c)
{
    nd_row row;
    int64_t time_ms = 0, whole = 0;
    long double before = 0;
    const increx_options g = parse_increx(c);
    const bounds b = parse_bounds(c, &g);
    if (cmd_stopped(c) || (g.time && !cmd_parse_expiry(c, cmd_arg(c, g.time), g.unit, "increx", &time_ms)))
        return;
    const int found = cmd_lookup_string(c, cmd_arg(c, 1), &row);
    if (found < 0)
        return;
    if (found && g.by_float && !nd_parse_long_double(row.val, row.len, &before))
        cmd_error(c, ERR_NOT_FLOAT);
    if (found && !g.by_float && !nd_parse_i64(row.val, row.len, &whole))
        cmd_error(c, ERR_NOT_INTEGER);
    if (cmd_stopped(c))
        return;
    before = g.by_float ? before : whole;
    long double after = nd_add_long_double(before, b.by);
    const bool fits = after >= b.lower && after <= b.upper;
    if (!fits)
        after = !g.saturate ? before : after < b.lower ? b.lower : b.upper;
    if (fits || g.saturate)
        store_increx(c, &g, after, found ? row.expire_ms : 0, time_ms);
    cmd_reply_array(c, 2);
    reply_increx(c, &g, after);
    reply_increx(c, &g, nd_add_long_double(after, -before));
}

const nd_cmd_reg nd_cmds_string_if[] = {{"digest", cmd_digest}, {"delex", cmd_delex},   {"delifeq", cmd_delifeq},
                                        {"msetex", cmd_msetex}, {"increx", cmd_increx}, {NULL, NULL}};
