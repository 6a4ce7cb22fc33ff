/* bag.h: a temporary set of members with scores, for the results of unions, intersections and differences.
 *
 * Members keep their insertion order. The set lives on the heap, and a failed allocation ends the process.
 */
#ifndef ND_BAG_H
#define ND_BAG_H
#include "commands/typed.h"

typedef struct bag_item {
    size_t at; /* the member's offset in `bytes` */
    uint32_t len;
    double score;
} bag_item;

typedef struct bag {
    bag_item *v;
    uint32_t n, cap;
    uint8_t *bytes;
    size_t len, bytes_cap;
    uint32_t *index; /* hash table of item numbers plus 1; its size is a power of two, and it is at most half full */
    uint32_t index_size;
} bag;

/* Finds or adds the member's item, and sets *added if it is new. Valid until the next call. */
bag_item *bag_add(bag *b, const nd_arg *member, bool *added);
static inline nd_arg bag_member(const bag *b, const bag_item *i) { return (nd_arg){b->bytes + i->at, i->len}; }
void bag_free(bag *b);
/* Sorts by score, then by member. */
void bag_sort(bag *b);
/* Replaces the key's value with the members, as a set or, after bag_sort, a sorted set. */
void bag_store_at_key(const bag *b, nd_coll *to);
#endif
