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

static void a_lone_command_of_medium_size_passes_the_queue(void)
{
    wait_state w = {.admission.limit = 10000};
    conn_waits busy = {0}, light = {0};
    wait_add_admitted(&w, &busy, 100000);
    ND_ASSERT(!admission_request(&w, &busy, 9000) && admission_request(&w, &light, 9000));
    conn_waits large = {0}, other = {0};
    ND_ASSERT(!admission_request(&w, &large, 30000));
    w.admission.limit = 1000000;
    wait_add_admitted(&w, &busy, 1000000);
    w.admission.contenders = 1000;
    w.admission.reserve_full_at = 4 * 60000; /* larger commands have used their part */
    ND_ASSERT(!admission_request(&w, &other, 18000) && admission_request(&w, &light, 9000));
    w.admission.reserve_full_at = 1000000;
    ND_ASSERT(!admission_request(&w, &light, 9000));
}

static void an_excess_of_large_commands_drains(void)
{
    wait_state w = {.admission.limit = 30000};
    conn_waits busy = {0}, next = {.ticket = 1};
    wait_add_admitted(&w, &busy, 5 * 90000);
    for (int replies = 0; replies < 20; replies++) {
        wait_remove_admitted(&w, &busy, 90000);
        w.admission.completed += 90000;
        next.has_turn = true;
        if (admission_request(&w, &next, 90000)) {
            wait_add_admitted(&w, &busy, 90000);
            w.admission.completed_at_turn = w.admission.completed;
        } else {
            wait_end(&w, &next, WAIT_ADMISSION);
        }
    }
    ND_ASSERT(w.admission.bytes == 90000);
}

static void long_batches_do_not_count_as_latency(void)
{
    admission a = {0};
    for (uint32_t now_ms = 0; now_ms < 100000; now_ms += 500)
        admission_record_latency(&a, now_ms, 100 + 2 * a.latency_ms, true);
    ND_ASSERT(a.latency_ms == 0);
}

static void only_a_lasting_delay_counts_as_latency(void)
{
    admission a = {0};
    uint32_t now_ms = UINT32_MAX - 50000;
    for (int writes = 0; writes < 1000; writes++) /* other workers keep the disk busy for 6 s at a time */
        admission_record_latency(&a, now_ms += 300, writes % 21 ? 300 : 2, false);
    ND_ASSERT(a.latency_ms == 2);
    for (int writes = 0; writes < 70; writes++)
        admission_record_latency(&a, now_ms += 300, 300, false);
    ND_ASSERT(a.latency_ms == 300);
    admission_record_latency(&a, now_ms, 5, true);
    ND_ASSERT(a.latency_ms == 5);
}

/* A pipeline sends all that is admitted to leaders whose replies take 140 ms. No write is ever alone. */
static void distance_is_no_queue(void)
{
    nd_engine *e = calloc(1, sizeof *e);
    admission *a = &e->waits.admission;
    e->cfg.admit_bytes_min = 262144;
    e->cfg.gather_bytes_max = 1 << 26;
    a->distance_ms = 140;
    for (int round = 0; round < 100; round++) {
        admission_update_limit(e);
        a->bytes = a->limit;
        admission_resume_waiting(e);
        e->now_us += 140000;
        a->completed += a->bytes;
        a->bytes = 0;
        admission_resume_waiting(e);
    }
    ND_ASSERT(a->limit >= e->cfg.gather_bytes_max / 2);
    free(e);
}

static void waiting_connections_resume_in_batches(void)
{
    admission a = {.limit = 100000, .bytes = 99000, .completed = 1000};
    ND_ASSERT(!admission_is_batch_due(&a, 1000));
    ND_ASSERT(admission_is_batch_due(&a, 200000)); /* the rest may be stuck */
    a.completed = 50000;                           /* and small commands have taken the room */
    ND_ASSERT(admission_is_batch_due(&a, 1000));
    a = (admission){.limit = 100000, .bytes = 50000};
    ND_ASSERT(admission_is_batch_due(&a, 1000));
}

#define MIB 1048576

/* Sends rounds of all that is admitted through a disk, and returns their mean size. */
static uint64_t run_rounds(drain_rate *d, uint64_t bytes_per_ms, uint64_t latency_ms, uint32_t rounds)
{
    const uint64_t before = d->completed;
    for (uint32_t i = 0; i < rounds; i++) {
        const uint64_t size = d->bytes && d->bytes < MIB ? d->bytes : MIB;
        drain_rate_update(d, d->at_us, size, d->completed, 0);
        drain_rate_update(d, d->at_us + 1000 * latency_ms + 1000 * size / bytes_per_ms, 0, d->completed + size, 0);
    }
    return (d->completed - before) / rounds;
}

static void the_minimum_follows_the_speed_of_the_disk(void)
{
    for (uint64_t bytes_per_ms = 500; bytes_per_ms <= 8000; bytes_per_ms *= 2) {
        drain_rate d = {0};
        run_rounds(&d, bytes_per_ms, 1, 8);
        const uint64_t took_ms = run_rounds(&d, bytes_per_ms, 1, 100) / bytes_per_ms;
        ND_ASSERT(took_ms > DRAIN_MS / 2 && took_ms < DRAIN_MS * 3 / 2);
        const uint64_t before = d.bytes;
        while (d.bytes <= before)
            run_rounds(&d, 100000, 1, 1);
        ND_ASSERT(d.bytes <= 2 * before);
        run_rounds(&d, 100000, 1, 500);
        ND_ASSERT(d.bytes >= MIB);
    }
}

static void a_distant_disk_keeps_its_throughput(void)
{
    for (uint64_t latency_ms = 5; latency_ms < 2000; latency_ms += latency_ms / 4)
        ND_ASSERT(run_rounds(&(drain_rate){0}, 1000000, latency_ms, 1000) > MIB * 2 / 3);
}

static void a_queue_that_others_drain_late_is_no_fixed_delay(void)
{
    drain_rate d = {0};
    run_rounds(&d, 1000000, 900, 6);
    ND_ASSERT(run_rounds(&d, 1000, 1, 4) / 1000 < DRAIN_MS * 3 / 2);
}

/* A queue that other nodes keep full looks like a fixed delay. */
static void a_delay_that_grows_with_the_work_is_no_longer_allowed(void)
{
    drain_rate d = {0};
    run_rounds(&d, 1000000, 300, 20);
    ND_ASSERT(d.fixed_ms > 250);
    run_rounds(&d, 1000, 1, 8);
    ND_ASSERT(run_rounds(&d, 1000, 1, 4) / 1000 < DRAIN_MS * 3 / 2);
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
    a_lone_command_of_medium_size_passes_the_queue();
    an_excess_of_large_commands_drains();
    long_batches_do_not_count_as_latency();
    only_a_lasting_delay_counts_as_latency();
    distance_is_no_queue();
    waiting_connections_resume_in_batches();
    the_minimum_follows_the_speed_of_the_disk();
    a_distant_disk_keeps_its_throughput();
    a_queue_that_others_drain_late_is_no_fixed_delay();
    a_delay_that_grows_with_the_work_is_no_longer_allowed();
    timeouts_keep_their_order();
    return 0;
}
