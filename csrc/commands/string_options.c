/* string_options.c: options of the string commands, and the digest by which clients compare values. */
#define XXH_INLINE_ALL
#include "commands/string_options.h"

#include <stdio.h>
#include <xxhash.h>

typedef struct option {
    const char *word;
    uint32_t bit;
    uint32_t excludes;
    cmd_unit unit;
} option;

#define BUT(bit) (OPT_KEEPTTL | OPT_PERSIST | (OPT_TIMES & ~(bit)))
#define IF_BUT(bit) (OPT_NX | OPT_XX | (OPT_IF & ~(bit)))

static const option options[] = {
    {"nx", OPT_NX, OPT_XX | OPT_IF, 0},
    {"xx", OPT_XX, OPT_NX | OPT_IF, 0},
    {"get", OPT_GET, 0, 0},
    {"keepttl", OPT_KEEPTTL, OPT_PERSIST | OPT_TIMES, 0},
    {"persist", OPT_PERSIST, OPT_KEEPTTL | OPT_TIMES, 0},
    {"ex", OPT_EX, BUT(OPT_EX), CMD_SECONDS},
    {"px", OPT_PX, BUT(OPT_PX), CMD_MILLISECONDS},
    {"exat", OPT_EXAT, BUT(OPT_EXAT), CMD_AT_SECONDS},
    {"pxat", OPT_PXAT, BUT(OPT_PXAT), CMD_AT_MILLISECONDS},
    {"ifeq", OPT_IFEQ, IF_BUT(OPT_IFEQ), 0},
    {"ifne", OPT_IFNE, IF_BUT(OPT_IFNE), 0},
    {"ifdeq", OPT_IFDEQ, IF_BUT(OPT_IFDEQ), 0},
    {"ifdne", OPT_IFDNE, IF_BUT(OPT_IFDNE), 0},
};

static const option *find_option(const nd_arg *arg, uint32_t allowed)
{
    for (size_t i = 0; i < sizeof options / sizeof *options; i++) {
        if ((options[i].bit & allowed) != 0 && cmd_is_word(arg, options[i].word))
            return &options[i];
    }
    return NULL;
}

bool string_parse_options(nd_cmd *c, uint32_t first, uint32_t allowed, string_parsed_options *out)
{
    *out = (string_parsed_options){0, NULL, CMD_SECONDS, NULL};
    for (uint32_t i = first; i < c->argc; i++) {
        const option *o = find_option(&c->argv[i], allowed);
        const bool valued = o != NULL && (o->bit & (OPT_TIMES | OPT_IF)) != 0;
        if (o == NULL || (out->bits & o->excludes) != 0 || (valued && i + 1 == c->argc)) {
            nd_reply_error(c->reply, ERR_SYNTAX);
            return false;
        }
        out->bits |= o->bit;
        if (!valued)
            continue;
        i++;
        if ((o->bit & OPT_IF) != 0) {
            out->other = &c->argv[i];
        } else {
            out->time = &c->argv[i];
            out->unit = o->unit;
        }
    }
    return true;
}

bool string_parse_condition(const nd_arg *word, const nd_arg *other, string_parsed_options *out)
{
    const option *o = find_option(word, OPT_IF);
    *out = (string_parsed_options){.bits = o ? o->bit : 0, .other = other};
    return o != NULL;
}

void string_digest(const nd_row *row, char to[STRING_DIGEST_CHARS + 1])
{
    snprintf(to, STRING_DIGEST_CHARS + 1, "%016llx", (unsigned long long)XXH3_64bits(row->val, row->len));
}

int string_conditions_hold(nd_cmd *c, const string_parsed_options *o, const nd_row *row)
{
    const bool equal = (o->bits & (OPT_IFEQ | OPT_IFDEQ)) != 0;
    if ((o->bits & OPT_IF) == 0)
        return !((o->bits & OPT_NX) != 0 && row) && !((o->bits & OPT_XX) != 0 && !row);
    if (row == NULL)
        return !equal;
    if ((o->bits & (OPT_IFEQ | OPT_IFNE)) != 0)
        return (row->len == o->other->len && memcmp(row->val, o->other->ptr, row->len) == 0) == equal;
    if (o->other->len != STRING_DIGEST_CHARS) {
        nd_reply_error(c->reply, "ERR must be exactly 16 hexadecimal characters");
        return -1;
    }
    char digest[STRING_DIGEST_CHARS + 1];
    string_digest(row, digest);
    return cmd_is_word(o->other, digest) == equal;
}
