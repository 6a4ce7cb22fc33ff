/* index.h: a vShard's index of series by label, and label filters.
 *
 * The index is a collection beside clients' rows. Its entries are hints: the series' own labels decide, so deleting a
 * series without series_index_remove is harmless. Stale entries are removed when others are added near them.
 *
 * A series without labels has one entry with an empty label and value, unless an old entry made it. Then it has
 * none, so a search for them scans the vShard's keys, until one scan has shown that the index lists all.
 */
#ifndef ND_COMMANDS_SERIES_INDEX_H
#define ND_COMMANDS_SERIES_INDEX_H
#include "commands/series/series.h"

/* These add the key's series, if any, to the index, and remove it before it is deleted or relabelled. */
void series_index_add(nd_cmd *c, const nd_arg *key);
void series_index_remove(nd_cmd *c, const nd_arg *key);

/* One filter: `label=value`, `label!=(one,two)`, `label=` (lacks the label) or `label!=` (has it). */
typedef struct series_filter {
    nd_arg label, *values;
    uint32_t n;
    bool not;
} series_filter;

typedef struct series_filters {
    series_filter *v;
    uint32_t n;
    nd_arg prefix;   /* required prefix of the keys */
    bool unlabelled; /* a search without filters also finds series without labels */
} series_filters;

/* Parses the filters in argv[from, end). At least one must be a positive match on a label's value. */
series_filters series_parse_filters(nd_cmd *c, uint32_t from, uint32_t end);
void series_filters_free(series_filters *f);

/* Calls fn for each series of the vShard and the database that passes all filters. Without filters all pass. Returns how
 * many entries of the index it has looked at. */
typedef void (*series_fn)(void *ctx, series *s, const series_extra *x);
uint64_t series_find(nd_cmd *c, uint32_t vshard, uint32_t db, const series_filters *f, series_fn fn, void *ctx);

extern const nd_arg series_index_name; /* the index's name among the pages of its vShard */
/* Replaces a damaged index by one that is made from the vShard's series. The old pages are not freed: a series may share them. */
void series_index_rebuild(nd_cmd *c);
#endif
