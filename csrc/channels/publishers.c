/* publishers.c: see publishers.h. */
#include "channels/publishers.h"

#include "channels/pubsub.h"
#include "clients/progress.h"
#include "engine/remotes.h"

#define CHECK_BYTES 4096 /* a client is checked whenever it has published this much */
#define BACKLOG_BYTES_MAX 1048576
/* For each worker or lane, since other clients' commands and replies wait behind the messages. Less on a slow link. */
#define IN_FLIGHT_BYTES_MAX 262144
static_assert(PUBSUB_ACKNOWLEDGE_BYTES < IN_FLIGHT_BYTES_MAX, "publishers would wait for ever");

/* Scales the backlog to BACKLOG_BYTES_MAX. */
static uint64_t worker_backlog(const nd_engine *e, uint32_t worker)
{
    if (!e->rings || worker == e->cfg.self)
        return 0;
    const pubsub_peer *p = &e->pubsub->peers[worker];
    return (p->messages.len + p->bytes_in_flight) * (BACKLOG_BYTES_MAX / IN_FLIGHT_BYTES_MAX);
}

/* Scales a lane's backlog to BACKLOG_BYTES_MAX. Forwarded commands are not scaled, or they alone could hold the
 * publishers up for ever. */
static uint64_t lane_backlog(const nd_engine *e, remote *r)
{
    const uint64_t all = remote_backlog(e, r), commands = e->waits.admission.bytes;
    const uint64_t most = r->drain.bytes && r->drain.bytes < IN_FLIGHT_BYTES_MAX ? r->drain.bytes : IN_FLIGHT_BYTES_MAX;
    return all <= commands ? all : commands + (all - commands) * BACKLOG_BYTES_MAX / most;
}

static uint64_t largest_backlog(const nd_engine *e)
{
    uint64_t largest = 0;
    for (uint32_t i = 0; i < e->cfg.workers + e->remotes_n; i++) {
        const uint64_t n = i < e->cfg.workers ? worker_backlog(e, i) : lane_backlog(e, &e->remotes[i - e->cfg.workers]);
        largest = n > largest ? n : largest;
    }
    return largest;
}

static bool must_wait(nd_engine *e)
{
    const uint64_t backlog = largest_backlog(e);
    if (e->waits.publishers.backlog <= BACKLOG_BYTES_MAX || backlog < e->waits.publishers.backlog)
        e->waits.publishers.moved_ms = progress_now_ms(e);
    e->waits.publishers.backlog = backlog;
    return backlog > BACKLOG_BYTES_MAX &&
           progress_now_ms(e) < e->waits.publishers.moved_ms + e->waits.timeouts.command_ms;
}

bool publishers_pause_if_behind(nd_engine *e, conn *c, size_t size)
{
    c->published += size;
    if (c->published < CHECK_BYTES || waits_downstream(&c->wait))
        return false;
    if (!must_wait(e)) {
        c->published = 0;
        return false;
    }
    wait_begin(&e->waits, &c->wait, WAIT_SUBSCRIBERS);
    return true;
}

void publishers_resume(nd_engine *e)
{
    conn_waits *first = e->waits.queues[WAIT_SUBSCRIBERS].first;
    if (__builtin_expect(!first, 1) || must_wait(e))
        return;
    wait_begin(&e->waits, first, WAIT_SUBSCRIBERS); /* it has just had the room, so it goes last */
    conn_resume_queue(e, WAIT_SUBSCRIBERS);
}
