/* cmd_hash_time.c: fields that expire: HEXPIRE and its variants, HGETEX, HSETEX, HGETDEL. Replies and error texts are
 * those of Redis 8. */
#include "commands/hash.h"

#define ERR_POSITION "ERR Mandatory argument FIELDS is missing or not at the right position"
#define ERR_NO_FIELDS "ERR missing FIELDS argument"
#define ERR_ARGUMENTS "ERR wrong number of arguments"

typedef struct fields { /* the range [first, end) of argv that lists the fields */
    uint32_t first, end, step;
} fields;

#define FIRST_FIELD 4 /* index of the first field, if FIELDS n directly follows the key */

/* Opens the command's hash, and begins an array reply with one element per field. */
static void begin_fields_reply(nd_cmd *c, nd_coll *h)
{
    cmd_open_coll(c, 1, ND_TYPE_HASH, h);
    if (!cmd_is_word(cmd_arg(c, 2), "fields"))
        cmd_error(c, ERR_POSITION);
    int64_t n = cmd_arg_in_range(c, 3, 1, INT32_MAX, "ERR Number of fields must be a positive integer");
    if (n != (int64_t)c->argc - FIRST_FIELD)
        cmd_error(c, "ERR The `numfields` parameter must match the number of arguments");
    cmd_reply_array(c, c->argc - FIRST_FIELD);
}

/* Parses FIELDS n field … among options. *i is the index of FIELDS, and moves to its last argument. */
static void parse_fields(nd_cmd *c, uint32_t *i, fields *f, const char *none)
{
    if (f->first)
        cmd_error(c, "ERR FIELDS keyword specified multiple times");
    if (*i + 1 >= c->argc)
        cmd_error(c, ERR_ARGUMENTS);
    int64_t n = cmd_stopped(c) ? 0 : cmd_arg_in_range(c, *i + 1, 1, INT32_MAX, none);
    if (n * f->step > (int64_t)c->argc - *i - 2)
        cmd_error(c, ERR_ARGUMENTS);
    if (cmd_stopped(c))
        return;
    f->first = *i + 2;
    f->end = f->first + (uint32_t)n * f->step;
    *i = f->end - 1;
}

/* Parses a time argument into Unix milliseconds. */
static int64_t parse_expiry_time(nd_cmd *c, uint32_t i, cmd_unit unit, const char *name)
{
    int64_t v = cmd_arg_int(c, i), base = unit == CMD_SECONDS || unit == CMD_MILLISECONDS ? c->now_ms : 0;
    bool seconds = unit == CMD_SECONDS || unit == CMD_AT_SECONDS;
    if (v < 0)
        cmd_error(c, "ERR invalid expire time, must be >= 0");
    if (v > ND_FIELD_MS_MAX / (seconds ? 1000 : 1) || v * (seconds ? 1000 : 1) > ND_FIELD_MS_MAX - base)
        cmd_errorf(c, "ERR invalid expire time in '%s' command", name);
    return cmd_stopped(c) ? 0 : v * (seconds ? 1000 : 1) + base;
}

static void reply_unknown_argument(nd_cmd *c, uint32_t i)
{
    const nd_arg *word = cmd_arg(c, i);
    cmd_errorf(c, "ERR unknown argument: %.*s", (int)(word->len < 512 ? word->len : 512), (const char *)word->ptr);
}

/* Prepares the hash for field expiry if any of the fields exists. Returns false if the command has been answered. */
static bool enable_expiry_if_any_field_exists(nd_cmd *c, nd_coll *h, const fields *f)
{
    nd_place p;
    bool any = false;
    for (uint32_t i = f->first; i < f->end && !any; i++)
        any = hash_find(c, h, cmd_arg(c, i), &p, NULL);
    return !cmd_stopped(c) && (!any || hash_enable_field_expiry(c, h, f->first, f->end, 1));
}

/* ---- HEXPIRE … ---- */

enum { NX = 1, XX = 2, GT = 4, LT = 8 };

static uint32_t parse_condition(const nd_arg *word)
{
    return cmd_is_word(word, "nx")   ? NX
           : cmd_is_word(word, "xx") ? XX
           : cmd_is_word(word, "gt") ? GT
           : cmd_is_word(word, "lt") ? LT
                                     : 0;
}

static bool expiry_condition_holds(uint32_t when, int64_t before, int64_t time_ms)
{
    switch (when) {
    case NX:
        return before == 0;
    case XX:
        return before != 0;
    case GT:
        return before != 0 && time_ms > before;
    case LT:
        return before == 0 || time_ms < before;
    default:
        return true;
    }
}

/* Sets one field's expiry. Returns -2 if the field is missing, 0 if the condition fails, 2 if it expires at once, or
 * else 1. */
static int expire_field(nd_cmd *c, nd_coll *h, const nd_arg *field, uint32_t when, int64_t time_ms)
{
    nd_place p;
    int64_t before;
    if (!hash_find(c, h, field, &p, &before))
        return -2;
    if (!expiry_condition_holds(when, before, time_ms))
        return 0;
    if (time_ms <= c->now_ms) {
        hash_remove(h, &p, field);
        return 2;
    }
    hash_set_field_expiry(h, &p, field, time_ms);
    return 1;
}

static void hexpire_command(nd_cmd *c, cmd_unit unit, const char *name)
{
    nd_coll h;
    fields f = {.step = 1};
    uint32_t when = 0;
    cmd_open_coll(c, 1, ND_TYPE_HASH, &h);
    int64_t time_ms = parse_expiry_time(c, 2, unit, name);
    for (uint32_t i = 3; i < c->argc && !cmd_stopped(c); i++) {
        uint32_t one = parse_condition(cmd_arg(c, i));
        when |= one;
        if (cmd_is_word(cmd_arg(c, i), "fields"))
            parse_fields(c, &i, &f, "ERR Parameter `numFields` should be greater than 0");
        else if (!one)
            reply_unknown_argument(c, i);
    }
    if (!f.first)
        cmd_error(c, ERR_NO_FIELDS);
    if (when & (when - 1))
        cmd_error(c, "ERR Multiple condition flags specified");
    if (time_ms > c->now_ms && !enable_expiry_if_any_field_exists(c, &h, &f))
        return;
    cmd_reply_array(c, f.end - f.first);
    for (uint32_t i = f.first; i < f.end && !cmd_stopped(c); i++)
        cmd_reply_int(c, expire_field(c, &h, cmd_arg(c, i), when, time_ms));
    hash_schedule_expiry(c, cmd_arg(c, 1));
}

static void cmd_hexpire(nd_cmd *c) { hexpire_command(c, CMD_SECONDS, "hexpire"); }

static void cmd_hpexpire(nd_cmd *c) { hexpire_command(c, CMD_MILLISECONDS, "hpexpire"); }

static void cmd_hexpireat(nd_cmd *c) { hexpire_command(c, CMD_AT_SECONDS, "hexpireat"); }

static void cmd_hpexpireat(nd_cmd *c) { hexpire_command(c, CMD_AT_MILLISECONDS, "hpexpireat"); }

static void cmd_hpersist(nd_cmd *c)
{
    nd_coll h;
    begin_fields_reply(c, &h);
    for (uint32_t i = FIRST_FIELD; i < c->argc && !cmd_stopped(c); i++) {
        nd_place p;
        int64_t before;
        const bool found = hash_find(c, &h, cmd_arg(c, i), &p, &before);
        if (found && before)
            hash_set_field_expiry(&h, &p, cmd_arg(c, i), 0);
        cmd_reply_int(c, !found ? -2 : before ? 1 : -1);
    }
}

/* ---- HTTL … ---- */

static void reply_expiry_times(nd_cmd *c, bool left, int64_t unit_ms)
{
    nd_coll h;
    begin_fields_reply(c, &h);
    for (uint32_t i = FIRST_FIELD; i < c->argc && !cmd_stopped(c); i++) {
        nd_place p;
        int64_t time_ms;
        if (!hash_find(c, &h, cmd_arg(c, i), &p, &time_ms))
            cmd_reply_int(c, -2);
        else if (!time_ms)
            cmd_reply_int(c, -1);
        else
            cmd_reply_int(c, (time_ms - (left ? c->now_ms : 0) + unit_ms - 1) / unit_ms);
    }
}

static void cmd_httl(nd_cmd *c) { reply_expiry_times(c, true, 1000); }

static void cmd_hpttl(nd_cmd *c) { reply_expiry_times(c, true, 1); }

static void cmd_hexpiretime(nd_cmd *c) { reply_expiry_times(c, false, 1000); }

static void cmd_hpexpiretime(nd_cmd *c) { reply_expiry_times(c, false, 1); }

/* ---- HGETEX, HSETEX, HGETDEL ---- */

enum { FXX = 1, FNX = 2 };

typedef struct options {
    fields f;
    uint32_t when;    /* FXX, FNX */
    bool timed, keep; /* keep: KEEPTTL, or HGETEX without an expiry option */
    int64_t time_ms;  /* 0: PERSIST, and HSETEX without a time */
} options;

static bool parse_time_unit(const nd_arg *word, cmd_unit *unit)
{
    static const struct {
        const char *word;
        cmd_unit unit;
    } words[] = {
        {"ex", CMD_SECONDS}, {"px", CMD_MILLISECONDS}, {"exat", CMD_AT_SECONDS}, {"pxat", CMD_AT_MILLISECONDS}};
    for (uint32_t i = 0; i < 4; i++)
        if (cmd_is_word(word, words[i].word)) {
            *unit = words[i].unit;
            return true;
        }
    return false;
}

static options parse_options(nd_cmd *c, bool sets)
{
    options o = {.f.step = sets ? 2 : 1};
    for (uint32_t i = 2; i < c->argc && !cmd_stopped(c); i++) {
        const nd_arg *word = cmd_arg(c, i);
        cmd_unit unit;
        const bool time = parse_time_unit(word, &unit), other = cmd_is_word(word, sets ? "keepttl" : "persist");
        if (time || other) {
            if (o.timed)
                cmd_errorf(c, "ERR Only one of EX, PX, EXAT, PXAT or %s arguments can be specified",
                           sets ? "KEEPTTL" : "PERSIST");
            o.timed = true;
            o.keep = sets && other;
            if (time && i + 1 >= c->argc)
                cmd_error(c, "ERR missing expire time");
            if (time && !cmd_stopped(c))
                o.time_ms = parse_expiry_time(c, ++i, unit, sets ? "hsetex" : "hgetex");
            if (time && o.time_ms == 0)
                o.time_ms = 1; /* also in the past, but 0 would mean no expiry */
        } else if (sets && (cmd_is_word(word, "fxx") || cmd_is_word(word, "fnx"))) {
            if (o.when)
                cmd_error(c, "ERR Only one of FXX or FNX arguments can be specified");
            o.when = cmd_is_word(word, "fxx") ? FXX : FNX;
        } else if (cmd_is_word(word, "fields")) {
            parse_fields(c, &i, &o.f, "ERR invalid number of fields");
        } else {
            reply_unknown_argument(c, i);
        }
    }
    if (!o.f.first)
        cmd_error(c, ERR_NO_FIELDS);
    o.keep |= !sets && !o.timed;
    return o;
}

static void reply_value(nd_cmd *c, bool found, const nd_place *p)
{
    if (found)
        cmd_reply_bulk(c, &p->elem.val);
    else
        cmd_reply_nil(c);
}

static void cmd_hgetex(nd_cmd *c)
{
    nd_coll h;
    nd_place p;
    int64_t before;
    cmd_open_coll(c, 1, ND_TYPE_HASH, &h);
    const options o = parse_options(c, false);
    const bool later = o.time_ms > c->now_ms;
    if (later && !enable_expiry_if_any_field_exists(c, &h, &o.f))
        return;
    cmd_reply_array(c, o.f.end - o.f.first);
    for (uint32_t i = o.f.first; i < o.f.end && !cmd_stopped(c); i++) {
        const bool found = hash_find(c, &h, cmd_arg(c, i), &p, &before);
        reply_value(c, found, &p);
        if (!found || o.keep || before == o.time_ms)
            continue;
        if (o.time_ms && !later)
            hash_remove(&h, &p, cmd_arg(c, i));
        else
            hash_set_field_expiry(&h, &p, cmd_arg(c, i), o.time_ms);
    }
    hash_schedule_expiry(c, cmd_arg(c, 1));
}

static void cmd_hgetdel(nd_cmd *c)
{
    nd_coll h;
    nd_place p;
    begin_fields_reply(c, &h);
    for (uint32_t i = FIRST_FIELD; i < c->argc && !cmd_stopped(c); i++) {
        const bool found = hash_find(c, &h, cmd_arg(c, i), &p, NULL);
        reply_value(c, found, &p);
        if (found)
            hash_remove(&h, &p, cmd_arg(c, i));
    }
}

/* Checks FXX (all fields exist) or FNX (none exists). */
static bool fields_satisfy_fnx_or_fxx(nd_cmd *c, nd_coll *h, const options *o)
{
    nd_place p;
    for (uint32_t i = o->f.first; i < o->f.end && o->when; i += 2)
        if (hash_find(c, h, cmd_arg(c, i), &p, NULL) != (o->when == FXX))
            return false;
    return true;
}

static void cmd_hsetex(nd_cmd *c)
{
    nd_coll h;
    nd_place p;
    int64_t before;
    const options o = parse_options(c, true);
    cmd_open_coll(c, 1, ND_TYPE_HASH, &h);
    if (cmd_stopped(c) || !fields_satisfy_fnx_or_fxx(c, &h, &o)) {
        cmd_reply_int(c, 0);
        return;
    }
    const bool passed = o.time_ms && o.time_ms <= c->now_ms;
    if (o.time_ms && !passed && !hash_enable_field_expiry(c, &h, o.f.first, o.f.end, 2))
        return;
    for (uint32_t i = o.f.first; i < o.f.end && !cmd_stopped(c); i += 2) {
        const bool found = hash_find(c, &h, cmd_arg(c, i), &p, &before);
        if (!passed)
            hash_put(&h, &p, cmd_arg(c, i), cmd_arg(c, i + 1), o.keep ? before : o.time_ms);
        else if (found)
            hash_remove(&h, &p, cmd_arg(c, i));
    }
    hash_schedule_expiry(c, cmd_arg(c, 1));
    cmd_reply_int(c, 1);
}

const nd_cmd_reg nd_cmds_hash_time[] = {
    {"hexpire", cmd_hexpire},
    {"hpexpire", cmd_hpexpire},
    {"hexpireat", cmd_hexpireat},
    {"hpexpireat", cmd_hpexpireat},
    {"httl", cmd_httl},
    {"hpttl", cmd_hpttl},
    {"hexpiretime", cmd_hexpiretime},
    {"hpexpiretime", cmd_hpexpiretime},
    {"hpersist", cmd_hpersist},
    {"hgetex", cmd_hgetex},
    {"hsetex", cmd_hsetex},
    {"hgetdel", cmd_hgetdel},
    {NULL, NULL},
};
