/* stream.h: a stream as the elements of one sorted tree (coll.h), for all stream commands.
 *
 * The first byte of an element's key says what it is. Entries come last. Numbers in keys are big-endian, an id is as short as it can be
 * (stream_id_key), and values are the structures below as they lie in memory:
 *
 *   META                          → stream_meta, then the shapes
 *   GROUP, name                   → group_state
 *   CONSUMER, u32 group, name     → consumer_state
 *   NAME, u32 group, u32 consumer → the consumer's name
 *   PENDING, u32 group, id        → pending_state: somebody of the group was given the entry, and has not acknowledged it
 *   OWED, u32 group, u32 consumer, id → nothing: the same, by consumer
 *   IDLE, u32 group, u8 owned, i64 time, id → nothing: the same, in the order in which XREADGROUP CLAIM takes them
 *   id                            → the entry
 *
 * A stream has IDLE elements only from its first XNACK or XREADGROUP CLAIM on, so other streams do not pay for them.
 *
 * A shape is a list of field names that is stored once. An entry begins with the number of its shape, and its values follow; or with
 * NO_SHAPE and the number of fields, and names and values follow. The last value has no length: it ends with the entry.
 */
#ifndef ND_COMMANDS_STREAM_STREAM_H
#define ND_COMMANDS_STREAM_STREAM_H
#include "commands/typed.h"

enum {
    STREAM_META,
    STREAM_GROUP,
    STREAM_CONSUMER,
    STREAM_NAME,
    STREAM_PENDING,
    STREAM_OWED,
    STREAM_IDLE,
    STREAM_ENTRY = 16
};

#define STREAM_KEY_BYTES 32 /* longest key of an element without a name */
#define STREAM_SHAPES_MAX 480
#define ERR_STREAM_ID "ERR Invalid stream ID specified as stream command argument"

typedef struct stream_id {
    uint64_t ms, seq;
} stream_id;

#define STREAM_ID_LEAST ((stream_id){0, 0})
#define STREAM_ID_GREATEST ((stream_id){UINT64_MAX, UINT64_MAX})

typedef struct stream_meta {
    stream_id last;    /* the greatest id ever assigned */
    stream_id deleted; /* the greatest id that XDEL has deleted */
    uint64_t added;    /* entries ever added */
    uint64_t length;
    uint32_t numbers;      /* numbers assigned to groups and consumers so far */
    uint32_t idle_indexed; /* 1 if the stream has IDLE elements */
} stream_meta;

typedef struct stream {
    nd_coll h;
    stream_meta meta;
    uint32_t shapes_len;
    bool reshaped;
    uint8_t shapes[STREAM_SHAPES_MAX]; /* each: u8 number of names, u8 bytes of them, then length and bytes of each */
} stream;

/* ---- ids ---- */

static inline int stream_id_compare(stream_id a, stream_id b)
{
    return a.ms != b.ms ? (a.ms < b.ms ? -1 : 1) : a.seq != b.seq ? (a.seq < b.seq ? -1 : 1) : 0;
}

static inline bool stream_id_is_zero(stream_id i) { return (i.ms | i.seq) == 0; }
/* These increment and decrement an id. On overflow they return false and leave it unchanged. */
bool stream_id_next(stream_id *i);
bool stream_id_before(stream_id *i);
/* Encodes an id so that the bytes sort as the ids do, and returns the length. */
uint32_t stream_id_key(uint8_t *to, stream_id i);
stream_id stream_id_decode(const nd_arg *key, uint32_t skip); /* skip: key bytes before the id */

typedef enum stream_id_form { STREAM_ID_WHOLE, STREAM_ID_MS, STREAM_ID_STAR } stream_id_form; /* ms-seq, ms, ms-* */
/* Parses "ms-seq", or "ms" with this seq. If `form` is given, also accepts "ms-*" and reports the form. Returns false
 * if the id is invalid. */
bool stream_id_parse(const nd_arg *a, uint64_t seq, stream_id *out, stream_id_form *form);
/* Parses the id in argv[i], or replies with an error. */
stream_id stream_arg_id(nd_cmd *c, uint32_t i, uint64_t seq);
/* Parses a range bound: "-", "+" or an id, which a leading "(" makes exclusive. */
stream_id stream_arg_bound(nd_cmd *c, uint32_t i, bool upper);
#define STREAM_ID_CHARS 44
uint32_t stream_id_print(char to[STREAM_ID_CHARS], stream_id i);
void stream_reply_id(nd_cmd *c, stream_id i);

/* ---- the stream ---- */

/* Opens the stream argv[i]. If the key is absent, s->h.exists is false. Replies WRONGTYPE for another type. */
void stream_open(nd_cmd *c, uint32_t i, stream *s);
/* Reads a stream's metadata outside a command. Returns zeroes if the key is absent. */
stream_meta stream_peek_meta(nd_store *store, uint32_t vshard, const nd_arg *key, int64_t now_ms, int *fatal);
/* Stores the changes of s->meta and the shapes. This creates a new stream. */
void stream_save_meta(stream *s);
bool stream_find_element(stream *s, const nd_arg *key, nd_place *p);
void stream_put_element(stream *s, const nd_arg *key, const nd_arg *val);
bool stream_remove_element(stream *s, const nd_arg *key); /* returns whether the element existed */
/* Returns the number of elements whose key sorts before this one. */
uint64_t stream_rank_of_key(stream *s, const nd_arg *key);

/* ---- entries ---- */

typedef struct stream_entry { /* an entry being read; points into the element and the stream's shapes */
    stream_id id;
    uint32_t fields, left;
    const uint8_t *names, *values, *end; /* if names is NULL, each name precedes its value */
} stream_entry;

stream_entry stream_entry_decode(const stream *s, const nd_elem *e);
bool stream_entry_next(stream_entry *x, nd_arg *name, nd_arg *value);
/* Appends an entry. `pairs` alternates field names and values. */
void stream_append(stream *s, stream_id i, const nd_arg *pairs, uint32_t fields);
/* Removes an existing entry, as XDEL does. The caller must call stream_save_meta. */
void stream_drop_entry(stream *s, stream_id id);
/* Returns the rank of the first entry that is not below the id. */
uint64_t stream_rank_from_id(stream *s, stream_id from);
/* Finds the first entry id at or after `from`. Returns false if there is none. */
bool stream_first_id_from(stream *s, stream_id from, stream_id *out);
bool stream_last_entry(stream *s, stream_id *out);
/* Replies with an entry. Returns its approximate size, even if the reply is discarded. */
size_t stream_reply_entry(nd_cmd *c, const stream *s, const nd_elem *e);
/* Like stream_reply_entry, but leaves room in the array for `more` values, which the caller adds. */
size_t stream_reply_entry_with_extra_slots(nd_cmd *c, const stream *s, const nd_elem *e, uint32_t more);
/* Finds the entry with this id. Returns false if there is none. */
bool stream_find_entry(stream *s, stream_id id, nd_place *p);
/* Replies with an array of n entries from `rank` on. */
void stream_reply_entries(nd_cmd *c, stream *s, uint64_t rank, uint64_t n, bool back);
#endif
