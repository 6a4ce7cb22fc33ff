/* input_batching.c: see input_batching.h. */
#include "clients/input_batching.h"

#include "base/serial.h"

static void enter_state(input_batching *b, enum batching_state state) { *b = (input_batching){.state = state}; }

static bool is_unanswered(const input_batching *b, uint32_t head) { return serial_distance(head, b->end) < 0; }

void batching_count_conflict(input_batching *b, uint32_t head, uint32_t tail)
{
    if (b->state != BATCHING_OFF || (b->conflicts && is_unanswered(b, head)))
        return;
    if (++b->conflicts == BATCHING_CONFLICTS_MIN)
        enter_state(b, BATCHING_ON);
    b->end = tail;
}

static bool waits_for_replies(input_batching *b, uint64_t now_us)
{
    b->until_us = b->started_us + BATCHING_ROUND_US_MAX;
    if (now_us >= b->until_us)
        enter_state(b, BATCHING_SUSPENDED);
    return batching_is_on(b);
}

static bool waits_for_callers(input_batching *b, const batching_progress *progress)
{
    const uint64_t round_us = progress->wrote_us - b->started_us;
    const uint32_t quorum = b->callers - b->callers / 16; /* a client may keep a few commands for its next send */
    if (progress->tail - progress->head >= quorum) {
        b->late_waits -= b->late_waits > 0;
        return false;
    }
    b->until_us = progress->wrote_us + (round_us < BATCHING_WAIT_US_MAX ? round_us : BATCHING_WAIT_US_MAX);
    if (progress->now_us < b->until_us)
        return true;
    if (++b->late_waits == BATCHING_LATE_WAITS_MAX)
        enter_state(b, BATCHING_SUSPENDED);
    return false;
}

bool batching_holds(input_batching *b, const batching_progress *progress)
{
    const uint32_t unanswered = progress->tail - progress->head;
    b->callers = unanswered > b->callers ? unanswered : b->callers;
    if (!b->started_us || unanswered > BATCHING_COMMANDS_MAX)
        return false;
    if (is_unanswered(b, progress->head))
        return waits_for_replies(b, progress->now_us);
    return progress->wrote_us > b->started_us && waits_for_callers(b, progress);
}

void batching_start_batch(input_batching *b, const batching_progress *progress)
{
    b->started_us = progress->now_us;
    b->until_us = 0;
    b->end = progress->tail;
    b->callers = progress->tail - progress->head;
}

void batching_tick(input_batching *b)
{
    if (++b->ticks == (batching_is_on(b) ? BATCHING_ON_TICKS : BATCHING_OFF_TICKS))
        enter_state(b, BATCHING_OFF);
}
