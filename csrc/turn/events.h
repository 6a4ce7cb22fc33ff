/* events.h: the worker's one epoll set, which has the clients' sockets and all other sources of work.
 *
 * One system call both waits and tells the turn which sockets to read. A source is a descriptor that the engine does not
 * read itself. Its events are collected as bits, whoever polls the set, so an edge-triggered one is never lost.
 */
#ifndef ND_EVENTS_H
#define ND_EVENTS_H
#include <sys/epoll.h>

#include "engine/engine.h"

#define EVENTS_PER_POLL 512
#define EVENTS_ALL_SOURCES 0xFFu

typedef struct turn_events {
    uint32_t sources;      /* the bits of those that were ready; their handler clears them */
    uint32_t interrupting; /* those that count as ready after EINTR, which is how io_uring ends a wait */
    bool is_fresh;         /* `ready` can stand for the engine's next poll */
    int alarm_fd;          /* a timerfd in the set */
    uint64_t alarm_us;     /* when it signals, or 0 */
    int n;
    struct epoll_event ready[EVENTS_PER_POLL];
} turn_events;

int events_add_source(nd_engine *e, int fd, uint32_t bit, bool edge_triggered); /* 0 or -errno */
/* Has the set signal at this time, or with 0 not at all. Replaces the earlier alarm. */
void events_set_alarm(nd_engine *e, uint64_t at_us);
void events_wait(nd_engine *e, int timeout_ms); /* fills e->polled */
/* Returns the engine's own events: those of the last wait if they are fresh and `may_reuse`, else those of a new poll. */
int events_take(nd_engine *e, bool may_reuse, struct epoll_event *out);
#endif
