/* typed.h: typed accessors for the commands on collections, with errors that stick.
 *
 * The first error is the command's reply. After it, and after a failure of the store, every call here does nothing and returns
 * zero, so that a command is written as if nothing went wrong. Changes begin behind the last accessor that can fail and after a
 * look at cmd_stopped: an error leaves everything as it was.
 */
#ifndef ND_TYPED_H
#define ND_TYPED_H
#include "base/database.h"
#include "commands/cmd_util.h"
#include "store/coll.h"

#define ERR_NOT_FLOAT "ERR value is not a valid float"
#define ERR_OUT_OF_RANGE "ERR value is out of range"
#define ERR_NO_OPPOSITE "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807"
#define ERR_NOT_POSITIVE "ERR value is out of range, must be positive"
#define ERR_NO_KEY "ERR no such key"

/* The bound of what a write takes out of a collection and answers with: it ends before this many bytes of reply, whatever
 * number was asked for. The bound is none of the configuration, as replicas must do the same; it is below all that a client
 * may be owed. */
#define CMD_TAKEN_BYTES_MAX ND_VALUE_BYTES_MAX
#define CMD_TAKEN_FRAME 48 /* of an element and its score */

/* How many of the n elements from `rank` on are within it; never less than one. */
uint64_t cmd_takeable(nd_coll *h, uint64_t rank, uint64_t n, bool back);

static inline bool cmd_stopped(const nd_cmd *c) { return c->stopped || c->fatal; }
void cmd_error(nd_cmd *c, const char *text);
void cmd_errorf(nd_cmd *c, const char *format, ...) __attribute__((format(printf, 2, 3)));
void cmd_wrong_arity(nd_cmd *c, const char *name);

/* ---- arguments ---- */

static inline const nd_arg *cmd_arg(const nd_cmd *c, uint32_t i) { return &c->argv[i]; }
int64_t cmd_arg_int(nd_cmd *c, uint32_t i);
/* An integer of [min, max]; all else is answered with `text`. */
int64_t cmd_arg_within(nd_cmd *c, uint32_t i, int64_t min, int64_t max, const char *text);
/* The argument behind the keys that argv[i] counts; `none` answers a number below 1, `missing` more than there are. */
uint32_t cmd_keys_end(nd_cmd *c, uint32_t i, const char *none, const char *missing);
/* COUNT n, if it stands at argv[i], and nothing behind it: n, or 1. */
uint64_t cmd_count_option(nd_cmd *c, uint32_t i);
/* Returns true if a blocking command may run now; to be called once its other arguments were looked at. False: it was answered with
 * an error, or is only to say that it waits for one of the keys [first, end), as long as argv[timeout] has it. */
bool cmd_goes(nd_cmd *c, uint8_t type, uint32_t first, uint32_t end, uint32_t timeout);
/* Any integer but the least one. */
int64_t cmd_arg_signed(nd_cmd *c, uint32_t i);
double cmd_arg_double(nd_cmd *c, uint32_t i, const char *text);
/* As Redis reads doubles: decimal, hexadecimal or infinite, without spaces, never NaN. */
bool cmd_parse_double(const nd_arg *arg, double *out);
/* The bound of a range: as above, but spaces may lead, nothing is zero, and what is too large is infinite. */
bool cmd_parse_bound(const nd_arg *arg, double *out);
/* The weight that SORT compares: spaces may lead and nothing is zero, but all digits count. */
bool cmd_parse_weight(const nd_arg *arg, double *out);

/* ---- collections ---- */

nd_origin cmd_origin(nd_cmd *c);
/* *h = that of argv[i]; nothing there: an empty one. Another type is answered with WRONGTYPE. A hash may be ND_TYPE_TIMED (hash.h). */
void cmd_coll(nd_cmd *c, uint32_t i, uint8_t type, nd_coll *h);
/* An empty one in the place of whatever argv[i] holds, for nd_coll_build. */
nd_coll cmd_coll_new(nd_cmd *c, uint32_t i, uint8_t type);
/* A number that follows from the command's seed, another one each time. */
uint64_t cmd_random(nd_cmd *c);
/* `count` of the n ranks, each at most once, in no order. The caller frees them. */
uint64_t *cmd_random_ranks(nd_cmd *c, uint64_t n, uint64_t count);
/* Remove n elements from `rank` on, of a tree that is alone. */
void cmd_remove_range(nd_coll *h, uint64_t rank, uint64_t n);
void cmd_scan_elems(nd_cmd *c, uint8_t type);   /* HSCAN, SSCAN, ZSCAN */
void cmd_random_elems(nd_cmd *c, uint8_t type); /* HRANDFIELD, SRANDMEMBER, ZRANDMEMBER */

/* ---- replies ---- */

static inline void cmd_reply_int(nd_cmd *c, int64_t v)
{
    if (!cmd_stopped(c))
        nd_reply_int(c->reply, v);
}

static inline void cmd_reply_bulk(nd_cmd *c, const nd_arg *v)
{
    if (!cmd_stopped(c))
        nd_reply_bulk(c->reply, v->ptr, v->len);
}

/* The key argv[i], as its client named it. */
static inline void cmd_reply_key(nd_cmd *c, uint32_t i)
{
    nd_arg name = nd_db_name(&c->argv[i]);
    cmd_reply_bulk(c, &name);
}

static inline void cmd_reply_array(nd_cmd *c, uint64_t n)
{
    if (!cmd_stopped(c))
        nd_reply_array(c->reply, n);
}

static inline void cmd_reply_nil(nd_cmd *c)
{
    if (!cmd_stopped(c))
        nd_reply_nil(c->reply);
}

static inline void cmd_reply_ok(nd_cmd *c)
{
    if (!cmd_stopped(c))
        nd_reply_raw(c->reply, "+OK\r\n", 5);
}

void cmd_reply_double(nd_cmd *c, double v);
#define CMD_DOUBLE_CHARS 40
/* 17 digits, as Redis prints scores; returns the length. */
uint32_t cmd_print_double(char buf[CMD_DOUBLE_CHARS], double v);

static inline void cmd_reply_set(nd_cmd *c, uint64_t n)
{
    if (!cmd_stopped(c))
        nd_reply_set(c->reply, n);
}

/* A collection whose length is known last: `at` = length of the reply when it began. */
void cmd_reply_array_at(nd_cmd *c, size_t at, uint64_t n);
void cmd_reply_set_at(nd_cmd *c, size_t at, uint64_t n);
/* Calls `write` for a part of a write's reply that it shapes by c->reply->resp. Behind ONCE it is called for each protocol. It must
 * not fail. */
void cmd_reply_shaped(nd_cmd *c, void (*write)(nd_cmd *c, const void *what), const void *what);
/* False: a read's answer has grown beyond what a client may be owed, and has become an error. `at`: where it began. */
bool cmd_reply_fits(nd_cmd *c, size_t at);
#endif
