/* series.h: a time series as the elements of one sorted tree (coll.h), for all TS commands.
 *
 * The first element has the key "\0" and the value series_meta, behind which stand the labels and rules (extra.c). Each other
 * one is a block of samples (samples.h), or a reference to several that lie in an object (cold.h); its key is the time of the
 * first sample, big-endian.
 */
#ifndef ND_COMMANDS_SERIES_SERIES_H
#define ND_COMMANDS_SERIES_SERIES_H
#include "commands/typed.h"
#include "series/coldpart.h"
#include "series/samples.h"

#define ERR_NO_SERIES "ERR TSDB: the key does not exist"

/* The treatment of a sample whose time another one has. */
typedef enum series_policy {
    SERIES_UNSAID, /* as the next one */
    SERIES_BLOCK,
    SERIES_FIRST,
    SERIES_LAST,
    SERIES_MIN,
    SERIES_MAX,
    SERIES_SUM,
    SERIES_POLICIES
} series_policy;

typedef struct series_meta {
    int64_t retention_ms; /* 0 = samples stay for ever */
    int64_t ignore_ms;    /* TS.CREATE's IGNORE */
    double ignore_value;
    uint32_t chunk_bytes;                  /* as it was asked for: blocks have their own size */
    uint8_t policy, plain, rules, derived; /* derived: a rule of another series fills it */
} series_meta;

typedef struct series {
    nd_coll h; /* of type ND_TYPE_COLD from the first reference on */
    series_meta meta;
    nd_cmd *c; /* the command at work */
} series;

/* -1: there is none of this name, which may have any case. */
int series_policy_of(const nd_arg *name);
const char *series_policy_name(uint8_t policy); /* NULL: nobody has said one */

/* *s = that of argv[i]; nothing there: an empty one, and s->h.exists is false. Another type is answered with WRONGTYPE. */
void series_open(nd_cmd *c, uint32_t i, series *s);
/* The same, but nothing there is an error. */
void series_need(nd_cmd *c, uint32_t i, series *s);

/* ---- labels and rules ---- */

#define SERIES_EXTRA_BYTES_MAX 65536

typedef struct series_label {
    nd_arg name, value;
} series_label;

typedef struct series_rule { /* buckets of this series become samples of another one */
    nd_arg to;               /* its key, with its database */
    int64_t bucket_ms, align_ms;
    uint8_t kind; /* aggregator */
} series_rule;

typedef struct series_extra {
    uint8_t *bytes; /* the bytes that the others point into, if it was read */
    series_label *labels;
    series_rule *rules;
    uint32_t n_labels, n_rules;
    nd_arg source;   /* the key of the series whose rule fills this one */
    uint64_t filled; /* when what came from there last was computed, if it lies in another vShard */
} series_extra;

/* A copy; free it. */
series_extra series_extra_of(series *s);
void series_extra_free(series_extra *x);
/* The same from the bytes behind the meta data, and both as bytes. False: they are no such; free it all the same. */
bool series_extra_read(const series_meta *meta, const uint8_t *bytes, uint32_t len, series_extra *x);
void series_extra_write(nd_reply *to, series_meta *meta, const series_extra *x);
const nd_arg *series_label_of(const series_extra *x, const nd_arg *name); /* its value, NULL = it has none */
/* Write the meta data, the labels and the rules. A series begins with it. False: it is too much, as the reply says. */
bool series_keep(nd_cmd *c, series *s, const series_extra *x);

/* Another key than those of the command: nothing is answered, and what is no series counts as nothing. */
void series_open_key(nd_cmd *c, uint32_t vshard, const nd_arg *key, series *s);
/* The element of the meta data, or where it would be. */
bool series_find_meta(series *s, nd_place *p);

/* ---- samples ---- */

/* The newest sample, or one that is not known. */
sample series_last(series *s);
/* The time from which on samples are kept, as the newest one has it: older ones are as if they were not there. */
int64_t series_oldest(const series *s, sample last);
/* From apply level 8 on, a series with rules keeps every bucket whole that reaches into its retention. Clients do not see the older
 * samples of such a bucket, but the rule counts them. ON_DUPLICATE also overrides IGNORE from that level on. */
static inline bool series_is_before_level_8(const nd_cmd *c) { return c->level != 0 && c->level < 8; }
/* Add a sample. If there is one of this time, the policy says what it becomes; false: nothing, and none is changed.
 * last: what series_last has found. */
bool series_add(series *s, sample last, int64_t ts, double v, series_policy policy);
/* Add a block of samples that are later than all others. */
void series_add_block(series *s, const int64_t *ts, const double *v, uint32_t n);
/* The block, or what stands for one, takes the place of that which begins at the same time, or is added. */
void series_put_block(series *s, int64_t begin, const nd_arg *block);
/* Delete the samples of [from, to]: how many. */
uint64_t series_delete(series *s, int64_t from, int64_t to);

/* ---- reading (read.c) ---- */

/* The blocks of some elements, towards older ones if `back`, those of parts in objects too. A part that is not here is left out, and
 * the command lacks it (cold.h). */
typedef struct series_blocks {
    nd_walker w;
    series *s;
    int64_t from, to;                   /* parts without samples of that time are passed over */
    const uint8_t *part;                /* at work */
    uint32_t at[COLD_BLOCKS_MAX], i, n; /* its blocks, of which n are left from i on */
    uint32_t ahead;                     /* parts that are asked for behind one that is not here */
    bool edge;                          /* one sample is enough: a reference knows its first and last one */
    sample known;                       /* that one */
} series_blocks;

void series_blocks_begin(series_blocks *b, series *s, uint64_t rank, uint64_t n, bool back);
bool series_blocks_next(series_blocks *b, int64_t *begin, nd_arg *block); /* valid until the next call */
static inline void series_blocks_end(series_blocks *b) { nd_walker_end(&b->w); }

/* Samples between two times, block by block, towards older ones if `back`. It holds copies. */
typedef struct series_reader {
    series_blocks b;
    sample newest; /* one more, which is not in the series */
    int64_t from, to;
    uint32_t at, n; /* the samples [at, n) of the block that was read last, in order of time */
    int64_t ts[SAMPLES_MAX];
    double v[SAMPLES_MAX];
} series_reader;

int64_t series_block_begin(const nd_elem *e);
static inline bool series_is_ref(const nd_elem *e) { return cold_is_ref(e->val.ptr, e->val.len); }
/* The number of samples in a block, or in all blocks that a reference stands for. */
uint32_t series_samples_of(const nd_elem *e);
/* The rank of the last element that begins at this time or before; 0, that of the meta data, if none does. */
uint64_t series_rank_of(series *s, int64_t ts);
void series_read(series_reader *r, series *s, int64_t from, int64_t to, bool back);
bool series_read_next(series_reader *r);
void series_read_end(series_reader *r);
/* The newest sample of this time or an older one; the oldest one of this time or a newer one. */
sample series_at_most(series *s, int64_t ts);
sample series_at_least(series *s, int64_t ts);

/* ---- answers ---- */

/* The shortest text that reads back the same; RESP3 has a type for it. */
void series_put_value(nd_reply *to, double v);
void series_reply_value(nd_cmd *c, double v);
void series_reply_sample(nd_cmd *c, sample x);
/* A map, or in RESP2 an array of pairs: all labels, or those of `names`, which may be nil. */
void series_reply_labels(nd_cmd *c, const series_extra *x, const nd_arg *names, uint32_t n);
#endif
