/* typed.h: typed accessors for the commands on collections, with sticky errors.
 *
 * The first error is the command's reply. After it, and after a failure of the store, every call here does nothing and
 * returns zero, so that a command is written as if nothing went wrong. Make changes only after the last accessor that
 * can fail and a check of cmd_stopped, so that an error changes nothing.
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

/* The most reply bytes that a write pops from a collection, whatever count was requested. It is not configurable,
 * because replicas must agree, and it is below every client's output limit. */
#define CMD_TAKEN_BYTES_MAX ND_VALUE_BYTES_MAX
#define CMD_TAKEN_FRAME 48 /* reply overhead of an element and its score */

/* Returns how many of the n elements from `rank` on fit in that limit; at least one. */
uint64_t cmd_limit_pop_count(nd_coll *h, uint64_t rank, uint64_t n, bool back);

static inline bool cmd_stopped(const nd_cmd *c) { return c->stopped || c->fatal; }
void cmd_error(nd_cmd *c, const char *text);
void cmd_refuse(nd_cmd *c, const char *text); /* for an error that Redis would not give (nd_reply_non_redis_error) */
void cmd_errorf(nd_cmd *c, const char *format, ...) __attribute__((format(printf, 2, 3)));
void cmd_wrong_arity(nd_cmd *c, const char *name);

/* ---- arguments ---- */

static inline const nd_arg *cmd_arg(const nd_cmd *c, uint32_t i) { return &c->argv[i]; }
int64_t cmd_arg_int(nd_cmd *c, uint32_t i);
/* Parses an integer in [min, max]. Anything else gets the error `text`. */
int64_t cmd_arg_in_range(nd_cmd *c, uint32_t i, int64_t min, int64_t max, const char *text);
/* Returns the index after the keys that argv[i] counts. The error is `none` for a count below 1, and `missing` for one
 * that exceeds the arguments. */
uint32_t cmd_index_after_keys(nd_cmd *c, uint32_t i, const char *none, const char *missing);
/* Parses an optional final COUNT n at argv[i]. Returns n, or 1 by default. */
uint64_t cmd_parse_count_option(nd_cmd *c, uint32_t i);
/* Returns true if a blocking command may run now. Call it after parsing the other arguments. Returns false after an
 * error, or if it only had to report its keys [first, end) and the timeout in argv[timeout]. */
bool cmd_blocking_may_run_now(nd_cmd *c, uint8_t type, uint32_t first, uint32_t end, uint32_t timeout);
/* Parses any integer except INT64_MIN. */
int64_t cmd_arg_negatable_int(nd_cmd *c, uint32_t i);
double cmd_arg_double(nd_cmd *c, uint32_t i, const char *text);
/* Parses a double as Redis does: decimal, hexadecimal or infinite, without spaces, and never NaN. */
bool cmd_parse_double(const nd_arg *arg, double *out);
/* Parses a range bound: as above, but leading spaces are allowed, "" is zero, and overflow is infinite. */
bool cmd_parse_bound(const nd_arg *arg, double *out);
/* Parses a SORT weight: leading spaces are allowed and "" is zero, but it must be within the range of doubles. */
bool cmd_parse_weight(const nd_arg *arg, double *out);

/* ---- collections ---- */

nd_origin cmd_new_collection_context(nd_cmd *c);
/* Opens the collection argv[i], which is empty if the key is absent. Replies WRONGTYPE for another type. A hash may be
 * ND_TYPE_TIMED (hash.h). */
void cmd_open_coll(nd_cmd *c, uint32_t i, uint8_t type, nd_coll *h);
/* Returns an empty collection with which nd_coll_build can overwrite argv[i]. */
nd_coll cmd_coll_new(nd_cmd *c, uint32_t i, uint8_t type);
/* Returns the next pseudo-random number from the command's seed. */
uint64_t cmd_random(nd_cmd *c);
/* Draws `count` distinct ranks below n, in no order. The caller frees them. */
uint64_t *cmd_random_ranks(nd_cmd *c, uint64_t n, uint64_t count);
/* Removes n elements from `rank` on, in a collection with a single tree. */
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

/* Replies with the key argv[i], without its database prefix. */
static inline void cmd_reply_key(nd_cmd *c, uint32_t i)
{
    nd_arg name = nd_db_strip_prefix(&c->argv[i]);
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
/* Prints a double with 17 digits, as Redis prints scores. Returns the length. */
uint32_t cmd_print_double(char buf[CMD_DOUBLE_CHARS], double v);

static inline void cmd_reply_set_header(nd_cmd *c, uint64_t n)
{
    if (!cmd_stopped(c))
        nd_reply_set_header(c->reply, n);
}

/* Inserts an array header at offset `at` of the reply, for an array whose length is known only at the end. */
void cmd_insert_array_header(nd_cmd *c, size_t at, uint64_t n);
void cmd_insert_set_header(nd_cmd *c, size_t at, uint64_t n);
/* Calls `write` for a part of a write's reply that it shapes by c->reply->resp. Inside ONCE it is called for each
 * protocol. It must not fail. */
void cmd_reply_per_protocol(nd_cmd *c, void (*write)(nd_cmd *c, const void *what), const void *what);
/* Returns false, and replaces the reply from `at` on with an error, if a read's reply exceeds the output limit. */
bool cmd_reply_fits(nd_cmd *c, size_t at);
#endif
