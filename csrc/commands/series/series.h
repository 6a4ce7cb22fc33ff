/* series.h: a time series as the elements of one sorted tree (coll.h), for all TS commands.
 *
 * The first element has the key "\0" and the value series_meta, followed by the labels and rules (extra.c). Each other
 * one is a block of samples (samples.h), or a reference to several that lie in an object (cold.h); its key is the time
 * of the first sample, big-endian.
 */
#ifndef ND_COMMANDS_SERIES_SERIES_H
#define ND_COMMANDS_SERIES_SERIES_H
#include "commands/old_entries.h"
#include "commands/typed.h"
#include "series/coldpart.h"
#include "series/remotewrite.h"
#include "series/samples.h"

#define ERR_NO_SERIES "ERR TSDB: the key does not exist"

/* The duplicate policy: what to do with a sample whose timestamp already exists. */
typedef enum series_policy {
    SERIES_POLICY_UNSET, /* not set: acts like the next value */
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
    uint32_t chunk_bytes;                  /* the requested CHUNK_SIZE, which blocks ignore */
    uint8_t policy, plain, rules, derived; /* derived: a rule of another series fills it */
} series_meta;

typedef struct series {
    nd_coll h; /* its type is ND_TYPE_COLD once any part is archived */
    series_meta meta;
    nd_cmd *c; /* the running command */
} series;

/* Parses a policy's name in any case. Returns -1 if it is unknown. */
int series_parse_policy(const nd_arg *name);
const char *series_policy_name(uint8_t policy); /* NULL if no policy is set */

/* Opens the series argv[i]. If the key is absent, s->h.exists is false. Replies WRONGTYPE for another type. */
void series_open(nd_cmd *c, uint32_t i, series *s);
/* Like series_open, but a missing key is an error. */
void series_open_existing(nd_cmd *c, uint32_t i, series *s);

/* ---- labels and rules ---- */

#define SERIES_EXTRA_BYTES_MAX 65536

typedef struct series_rule { /* buckets of this series become samples of another one */
    nd_arg to;               /* the target's key, with its database prefix */
    int64_t bucket_ms, align_ms;
    uint8_t kind;     /* aggregator */
    int64_t start_ms; /* its first bucket's samples before this time are older than the rule, and are left out; or 0 */
} series_rule;

typedef struct series_extra {
    uint8_t *bytes; /* the buffer that the other fields point into, if they were loaded */
    series_label *labels;
    series_rule *rules;
    uint32_t n_labels, n_rules;
    nd_arg source;   /* the key of the series whose rule fills this one */
    uint64_t filled; /* stamp of the last delivery from a source in another vShard */
} series_extra;

/* Returns a copy of the labels and rules, which the caller frees. */
series_extra series_load_extra(series *s);
void series_extra_free(series_extra *x);
/* These decode the bytes after the metadata, and encode both. Returns false if malformed; free x in any case. */
bool series_extra_read(const series_meta *meta, const uint8_t *bytes, uint32_t len, series_extra *x);
void series_extra_write(nd_reply *to, series_meta *meta, const series_extra *x);
const nd_arg *series_label_value(const series_extra *x, const nd_arg *name); /* returns the label's value, or NULL */
/* Stores the metadata, labels and rules, creating a new series. Returns false after an error if they are too large. */
bool series_save_meta(nd_cmd *c, series *s, const series_extra *x);

/* Opens a key that the command does not name. It never replies, and treats other types as absent. */
void series_open_key(nd_cmd *c, uint32_t vshard, const nd_arg *key, series *s);
/* Finds the element that holds the metadata, or where it would go. */
bool series_find_meta(series *s, nd_place *p);

/* ---- samples ---- */

/* Returns the newest sample; `known` is false if there is none. */
sample series_last_sample(series *s);
/* Returns the start of the retention window, counted back from the newest sample. Older samples are invisible. */
int64_t series_retention_start(const series *s, sample last);
/* From apply level 8 on, a series with rules keeps every bucket whole that reaches into its retention. Clients do not see the older
 * samples of such a bucket, but the rule counts them. ON_DUPLICATE also overrides IGNORE from that level on. */
static inline bool series_uses_legacy_semantics(const nd_cmd *c) { return old_entry_cuts_buckets(c->level); }
/* Returns a computed value as it is stored. The sign of a NaN such as inf - inf depends on the processor. */
static inline double series_portable_value(const nd_cmd *c, double v)
{
    return v != v && !old_entry_predates_prometheus(c->level) ? __builtin_nan("") : v;
}
/* Adds a sample, resolving a duplicate by the policy. Returns false if that refuses it. `last` is series_last_sample(s). */
bool series_add(series *s, sample last, int64_t ts, double v, series_policy policy);
/* Adds a block of samples that are later than all others. */
void series_add_block(series *s, const int64_t *ts, const double *v, uint32_t n);
/* Stores a block or a reference, replacing one that begins at the same time. */
void series_put_block(series *s, int64_t begin, const nd_arg *block);
/* Deletes the samples in [from, to], and returns their number. */
uint64_t series_delete(series *s, int64_t from, int64_t to);

/* ---- reading (read.c) ---- */

/* Iterates over blocks, including archived ones, backwards if `back`. Uncached parts are skipped and requested
 * (cold.h). */
typedef struct series_blocks {
    nd_walker w;
    series *s;
    int64_t from, to;                   /* parts outside this range are skipped */
    const uint8_t *part;                /* the part being read */
    uint32_t at[COLD_BLOCKS_MAX], i, n; /* the part's block offsets; n are left, from i on */
    uint32_t ahead;                     /* parts to prefetch after a cache miss */
    bool edge;                          /* one sample is enough: a reference knows its first and last one */
    sample known;                       /* the sample taken from a reference */
} series_blocks;

void series_blocks_begin(series_blocks *b, series *s, uint64_t rank, uint64_t n, bool back);
bool series_blocks_next(series_blocks *b, int64_t *begin, nd_arg *block); /* valid until the next call */
static inline void series_blocks_end(series_blocks *b) { nd_walker_end(&b->w); }

/* Iterates over copies of the samples in a time range, block by block, backwards if `back`. */
typedef struct series_reader {
    series_blocks b;
    sample newest; /* an extra sample that is not stored in the series */
    int64_t from, to;
    uint32_t at, n; /* the samples [at, n) of the block that was read last, in order of time */
    int64_t ts[SAMPLES_MAX];
    double v[SAMPLES_MAX];
} series_reader;

int64_t series_block_begin(const nd_elem *e);
static inline bool series_is_archive_ref(const nd_elem *e) { return cold_is_archive_ref(e->val.ptr, e->val.len); }
/* Returns the number of samples in a block, or in all blocks that a reference stands for. */
uint32_t series_sample_count(const nd_elem *e);
/* Returns the rank of the last block that begins at or before ts, or 0 (the metadata's rank) if none does. */
uint64_t series_block_rank_at_time(series *s, int64_t ts);
void series_read(series_reader *r, series *s, int64_t from, int64_t to, bool back);
bool series_read_next(series_reader *r);
void series_read_end(series_reader *r);
/* These return the newest sample at or before ts, and the oldest at or after it. */
sample series_at_or_before(series *s, int64_t ts);
sample series_at_or_after(series *s, int64_t ts);

/* ---- replies ---- */

/* Replies with the shortest text that round-trips, as a double in RESP3. */
void series_put_value(nd_reply *to, double v);
void series_reply_value(nd_cmd *c, double v);
void series_reply_sample(nd_cmd *c, sample x);
/* Replies with all labels, or those in `names` (nil if missing), as a map, or as an array of pairs in RESP2. */
void series_reply_labels(nd_cmd *c, const series_extra *x, const nd_arg *names, uint32_t n);
#endif
