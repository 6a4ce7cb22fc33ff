/* resp.h: scans client bytes into commands: RESP arrays of bulk strings, or inline words.
 *
 * Pure and incremental: it keeps no pointer into the bytes between calls, only offsets from the start of the command,
 * so the caller may move its buffer. On success argv[] are views into buf (valid as long as buf is); inline words are
 * unescaped in place. A command that is longer than an entry of the log, or has a longer value than a row, is discarded
 * as it arrives, and at its end `refused` says why. A protocol error is final for the connection: the caller answers
 * `error` and closes.
 */
#ifndef ND_RESP_H
#define ND_RESP_H
#include "base/nd.h"

#define ND_RESP_BULK_BYTES_MAX 536870912 /* a longer bulk string is a protocol error */
#define ND_RESP_LONG_VALUE "ERR a value may have 16777216 bytes, and this command has a longer one"
#define ND_RESP_LONG_COMMAND "ERR a command may have 17825792 bytes, and this one is longer: send it in parts"
#define ND_RESP_INLINE_BYTES_MAX 65536
#define ND_RESP_STRICT_ARGS_MAX 10
#define ND_RESP_STRICT_BULK_BYTES_MAX 16384

/* cffi:begin */
typedef struct nd_resp {
    nd_arg *argv;     /* owned, grows; views are filled in when a command is complete */
    uint32_t *offset; /* owned, grows with argv: where each argument begins, from the command's first byte */
    uint32_t cap;
    uint32_t argc;       /* complete arguments so far */
    uint32_t want;       /* arguments of the array, 0 = header not read yet */
    uint32_t pos;        /* bytes of the command scanned so far */
    int64_t bulk;        /* length of the bulk string being read, -1 = its header is next */
    bool passing;        /* discarding an oversized command: `want` arguments remain, and `bulk` bytes of the first */
    bool strict;         /* not authenticated: only small commands */
    const char *refused; /* the error reply for the discarded command, or NULL */
    const char *why;     /* the error that `refused` gets once the whole command is discarded */
    const char *error;   /* text after "ERR ", set with a negative return */
    char errbuf[64];
} nd_resp;

void nd_resp_init(nd_resp *r);
void nd_resp_free(nd_resp *r);
/* Parses one command, and returns its length, 0 if more bytes are needed, or < 0 for a protocol error. argc is 0 for
 * input to skip: an empty line, an empty array or a part of a discarded command. */
int64_t nd_resp_scan(nd_resp *r, uint8_t *buf, size_t len);
/* Discards the partly read command as if it were too long. It is answered with `why`, which must stay valid. Returns
 * the number of bytes consumed. */
size_t nd_resp_discard(nd_resp *r, const char *why);
/* Forget the command just returned; must be called before the next scan. */
void nd_resp_next(nd_resp *r);
/* cffi:end */
/* True in the middle of a command that has begun. */
static inline bool nd_resp_is_array(const nd_resp *r) { return r->want > 0 && !r->passing; }
static inline bool nd_resp_has_partial_command(const nd_resp *r) { return r->pos != 0 || r->passing; }
#endif
