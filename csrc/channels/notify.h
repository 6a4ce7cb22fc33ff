/* notify.h: keyspace notifications on the channels __keyspace@DB__:key and __keyevent@DB__:event.
 *
 * Only the worker that builds a write's reply publishes its events. Followers and replays do not, so the cluster
 * publishes each change once. workers/commands/events.py names each command's event. The reply, and the keys before
 * and after, show whether the command changed anything. While notifications are off, none of this runs.
 */
#ifndef ND_NOTIFY_H
#define ND_NOTIFY_H
#include "clients/conn.h"

/* cffi:begin */
/* Classes of events, and the two kinds of channels, as letters of notify-keyspace-events. */
#define ND_NOTIFY_KEYSPACE 1  /* K */
#define ND_NOTIFY_KEYEVENT 2  /* E */
#define ND_NOTIFY_GENERIC 4   /* g */
#define ND_NOTIFY_STRING 8    /* $ */
#define ND_NOTIFY_LIST 16     /* l */
#define ND_NOTIFY_SET 32      /* s */
#define ND_NOTIFY_HASH 64     /* h */
#define ND_NOTIFY_ZSET 128    /* z */
#define ND_NOTIFY_EXPIRED 256 /* x */
#define ND_NOTIFY_MISS 512    /* m */
#define ND_NOTIFY_NEW 1024    /* n */
#define ND_NOTIFY_EVICTED 2048
#define ND_NOTIFY_STREAM 4096
#define ND_NOTIFY_MODULE 8192 /* JSON documents */
/* Sets the channels and classes to publish; 0 turns notifications off. */
void nd_engine_set_keyspace_events(nd_engine *e, uint32_t classes);
/* cffi:end */

typedef struct noted_key {
    nd_arg key;
    bool there;
    bool again;        /* the key also occurs earlier in the command */
    int64_t expire_ms; /* set even if the row has expired */
    uint64_t entries;  /* a stream's length */
    uint32_t numbers;  /* how many numbers a stream has assigned to groups and consumers */
} noted_key;

typedef struct notify { /* one per worker */
    uint32_t classes;
    noted_key *keys; /* the running write's keys, before it ran */
    uint32_t n, cap;
    uint64_t members; /* size of SMOVE's destination before the write */
    bytes channel;    /* scratch buffer for a channel name */
    /* While a write runs on copies of its keys, its events of all classes are appended here instead of being sent. Each
     * is the command `nd.event key class name`, encoded as in a log entry, which sends the event when it is applied. */
    bytes *recorded;
    const nd_cmdrow *event_row;
} notify;

void notify_free(nd_engine *e);
/* Records the state of a write's keys before it runs. */
void notify_before_write(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                         int64_t now_ms);
/* Publishes a write's events. `changed`: the vShard's rows differ from before. */
void notify_after_write(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                        int64_t now_ms, const uint8_t *reply, bool changed);
/* Publishes a keymiss event for each missing key of a read. */
void notify_missed_keys(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc);
#endif
