/* string_options.h: the condition and expiry options of SET, GETEX, DELEX and MSETEX. */
#ifndef ND_STRING_OPTIONS_H
#define ND_STRING_OPTIONS_H
#include "commands/cmd_util.h"

enum {
    OPT_NX = 1,
    OPT_XX = 2,
    OPT_GET = 4,
    OPT_KEEPTTL = 8,
    OPT_PERSIST = 16,
    OPT_EX = 32,
    OPT_PX = 64,
    OPT_EXAT = 128,
    OPT_PXAT = 256,
    OPT_IFEQ = 512, /* only if the value equals the argument */
    OPT_IFNE = 1024,
    OPT_IFDEQ = 2048, /* only if the value's DIGEST equals the argument */
    OPT_IFDNE = 4096,
    OPT_TIMES = OPT_EX | OPT_PX | OPT_EXAT | OPT_PXAT,
    OPT_IF = OPT_IFEQ | OPT_IFNE | OPT_IFDEQ | OPT_IFDNE,
    OPTS_OF_SET = OPT_NX | OPT_XX | OPT_GET | OPT_KEEPTTL | OPT_TIMES | OPT_IF,
    OPTS_OF_GETEX = OPT_PERSIST | OPT_TIMES,
    OPTS_OF_MSETEX = OPT_NX | OPT_XX | OPT_KEEPTTL | OPT_TIMES
};

typedef struct string_parsed_options {
    uint32_t bits;
    const nd_arg *time; /* argument of the OPT_TIMES option, or NULL */
    cmd_unit unit;
    const nd_arg *other; /* argument of the OPT_IF option */
} string_parsed_options;

/* Parses the options from argv[first] on. Returns false after a syntax error. The last value of a repeated option
 * wins. */
bool string_parse_options(nd_cmd *c, uint32_t first, uint32_t allowed, string_parsed_options *out);
/* Parses an OPT_IF condition and its argument. Returns false if the word is not such a condition. */
bool string_parse_condition(const nd_arg *word, const nd_arg *other, string_parsed_options *out);
/* Whether the conditions hold for the value that is there (NULL: none); < 0 after an error. */
int string_conditions_hold(nd_cmd *c, const string_parsed_options *o, const nd_row *row);

#define STRING_DIGEST_CHARS 16
void string_digest(const nd_row *row, char to[STRING_DIGEST_CHARS + 1]);
#endif
