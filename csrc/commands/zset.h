/* zset.h: sorted sets as their commands and the geospatial ones see them: members with scores, ranges of ranks. */
#ifndef ND_ZSET_H
#define ND_ZSET_H
#include "commands/bag.h"
#include "commands/score.h"

#define ERR_MEMBER_TOO_LONG "ERR members of sorted sets have at most 1048568 bytes here"
#define ERR_NO_FLOAT_RANGE "ERR min or max is not a float"

/* The conditions and ways in which ZADD adds a member. */
enum { ZADD_NX = 1, ZADD_XX = 2, ZADD_GT = 4, ZADD_LT = 8, ZADD_INCR = 16, ZADD_CH = 32 };
typedef enum zadd_result { ZADD_NOTHING, ZADD_ADDED, ZADD_UPDATED, ZADD_SAME, ZADD_NAN } zadd_result;

bool zset_score(nd_coll *h, const nd_arg *member, double *score);
/* Adds or updates a member. *score is the score or increment on entry, and the resulting score on return. */
zadd_result zset_add(nd_coll *h, const nd_arg *member, uint32_t how, double *score);
bool zset_remove(nd_coll *h, const nd_arg *member);

bool zset_rank(nd_coll *h, const nd_arg *member, uint64_t *rank);

/* Ranks [from, to). */
typedef struct zspan {
    uint64_t from, to;
} zspan;

void zset_remove_span(nd_coll *h, zspan s);
/* Returns the number of members with a lower score or, if `after`, a lower or equal one. */
uint64_t zset_rank_of_score(nd_coll *h, double score, bool after);
/* Returns the rank of a member in a set whose scores are all equal. */
uint64_t zset_rank_of_member(nd_coll *h, const nd_arg *member, bool after);
#endif
