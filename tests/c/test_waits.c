/* test_waits.c: the queues of waiting connections, admission and the timeouts, without an engine. */
#include "store/rowhash.h"
#include "clients/admission.h"

static void queues_stay_consistent(void)
{
    wait_state w = {0};
    conn_waits clients[8] = {0};
    for (uint64_t step = 0; step < 4000; step++) {
        const uint64_t draw = nd_mix64(step);
        conn_waits *who = &clients[draw % 8];
        const uint32_t queue = (draw >> 8) % (WAIT_WORKER + 3), kind = queue < WAIT_WORKER ? queue : WAIT_WORKER;
        if (draw >> 63 && waits_for(who, kind)) {
            wait_end(&w, who, kind);
        } else {
            wait_begin(&w, who, queue);
            ND_ASSERT(queue == WAIT_ADMISSION || w.queues[queue].last == who);
        }
        wait_check_invariants(&w);
    }
    for (uint32_t i = 0; i < 8; i++)
        wait_end_all(&w, &clients[i]);
    for (uint32_t queue = 0; queue < WAIT_WORKER + 3; queue++)
        ND_ASSERT(!w.queues[queue].first);
}

static void a_turn_without_room_keeps_the_place(void)
{
    wait_state w = {.admission.limit = 100000};
    conn_waits busy = {0}, first = {0}, second = {0}, light = {0};
    wait_add_admitted(&w, &busy, 100000);
    ND_ASSERT(!admission_request(&w, &first, 90000) && !admission_request(&w, &second, 90000));
    ND_ASSERT(admission_request(&w, &light, 100));
    wait_end(&w, &first, WAIT_ADMISSION);
    first.has_turn = true;
    ND_ASSERT(!admission_request(&w, &first, 90000) && w.queues[WAIT_ADMISSION].first == &first);
    wait_remove_admitted(&w, &busy, 100000);
    wait_end(&w, &first, WAIT_ADMISSION);
    first.has_turn = true;
    ND_ASSERT(admission_request(&w, &first, 90000));
    wait_check_invariants(&w);
}

static void timeouts_keep_their_order(void)
{
    for (uint32_t ms = 10; ms <= 600000; ms += 1 + ms / 100) { /* each derivation asserts the order */
        ND_ASSERT(nd_timeouts_derive(ms, 0).command_ms == ms);
        ND_ASSERT(nd_timeouts_derive(ms, ms / 2).retry_ms > ms);
    }
}

int main(void)
{
    queues_stay_consistent();
    a_turn_without_room_keeps_the_place();
    timeouts_keep_their_order();
    return 0;
}
