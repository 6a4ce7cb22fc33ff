/* levels.h: the apply levels that C uses.
 * `python -m tools.docs` generates it from nodedb_node/membership/levels.py. */
#ifndef ND_LEVELS_H
#define ND_LEVELS_H
#define ND_LEVEL_FLUSHDB_KEEPS_REPLIES 8
#define ND_LEVEL_KEPT_SHAPES 8
#define ND_LEVEL_LONG_OFFSETS 8
#define ND_LEVEL_REPAIRS 8
#define ND_LEVEL_STREAM_TRIMS 8
#define ND_LEVEL_UNLABELLED 8
#define ND_LEVEL_UNOWNED_IN_DUMPS 8
#define ND_LEVEL_WHOLE_BUCKETS 8
#define ND_LEVEL_GRAPH_RENAME 9
#define ND_LEVEL_BLOOM 10
#define ND_LEVEL_STREAM_CLAIMS 10
#define ND_LEVEL_RDB_15 11
#define ND_LEVEL_PORTABLE_DISTANCES 13
#define ND_LEVEL_PROMETHEUS 13
#define ND_LEVEL_GROUP_STEPS 15
#define ND_LEVEL_JSON_FILTERS 15
#define ND_LEVEL_KEPT_RULES 15
#define ND_LEVEL_RULE_STARTS 15
#define ND_LEVEL_SPARED_TABLES 15
#define ND_LEVEL_SQL_COMMANDS 15
#endif
