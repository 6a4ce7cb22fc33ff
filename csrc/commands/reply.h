/* reply.h: the sink that commands write RESP replies into.
 *
 * A sink belongs to one command execution at a time. It grows by realloc (the only allocation on this path, amortised away
 * because the buffer is reused from command to command). `resp` is 2 or 3: the writers choose the encoding, commands do not.
 * ND_RESP_KEPT writes a reply that can be given in either later.
 * A discarding sink (`discard`) is used when an entry is replayed: writers return at once.
 * Every writer appends; a failed allocation aborts the process (ND_ASSERT), as there is no smaller answer to give.
 */
#ifndef ND_REPLY_H
#define ND_REPLY_H
#include "base/nd.h"

#define ND_RESP_KEPT 0

typedef struct nd_reply {
    uint8_t *buf;
    size_t len, cap;
    uint8_t resp;
    bool discard;
    bool is_receipt; /* an entry is replayed, but this reply is kept in case its leader fails */
    bool refused;    /* set by nd_reply_non_redis_error; a caller that checks it clears it first */
} nd_reply;

/* Whether no client waits for the command here, so that it sends no events and fetches nothing. */
static inline bool nd_reply_is_unheard(const nd_reply *r) { return r->discard || r->is_receipt; }

void nd_reply_init(nd_reply *r);
void nd_reply_free(nd_reply *r);
void nd_reply_reserve(nd_reply *r, size_t more);
void nd_reply_raw(nd_reply *r, const void *p, size_t n);            /* bytes that are RESP already */
void nd_reply_from_stored(nd_reply *r, const uint8_t *p, size_t n); /* converts a reply stored as ND_RESP_KEPT */
/* Appends `part` to a kept reply. It is given only to clients that speak part->resp. */
void nd_reply_store_for_protocol(nd_reply *r, const nd_reply *part);
void nd_reply_simple(nd_reply *r, const char *text); /* +text */
void nd_reply_error(nd_reply *r, const char *text);  /* -text, text begins with its code: "ERR …" */
/* Writes an error that Redis would not give, such as for a limit that it lacks. It rolls a script back. */
void nd_reply_non_redis_error(nd_reply *r, const char *text);
void nd_reply_errorf(nd_reply *r, const char *fmt, ...) __attribute__((format(printf, 2, 3)));
void nd_reply_int(nd_reply *r, int64_t v);                /* :v */
void nd_reply_bulk(nd_reply *r, const void *p, size_t n); /* $n */
void nd_reply_nil(nd_reply *r);                           /* $-1 or _ */
void nd_reply_nil_array(nd_reply *r);                     /* *-1 or _ */
void nd_reply_array(nd_reply *r, size_t n);               /* *n: n replies follow */
void nd_reply_set_header(nd_reply *r, size_t n);          /* ~n, or *n in RESP2 */
void nd_reply_map(nd_reply *r, size_t pairs);             /* %n, or *2n in RESP2 */
/* Begins an array of n elements. `paired`: each is an array of two in RESP3, which nd_reply_pair begins; in RESP2 the
 * array is flat. */
void nd_reply_pairs(nd_reply *r, size_t n, bool paired);
void nd_reply_pair(nd_reply *r);
/* Begins a map of n keys, whose values nd_reply_pair begins; in RESP2 an array of 3n. */
void nd_reply_map_of_pairs(nd_reply *r, size_t n);
void nd_reply_bool(nd_reply *r, bool v); /* #t, or :1 in RESP2 */
#endif
