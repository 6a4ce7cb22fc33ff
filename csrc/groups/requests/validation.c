/* validation.c: see validation.h. */
#include "groups/requests/validation.h"

#include "engine/entry.h"

void validation_begin(validation *v, uint32_t level, bool is_local, uint64_t seed)
{
    *v = (validation){.seed = seed,
                      .earliest_ms = INT64_MAX,
                      .floor_ms = v->latest_ms,
                      .is_timed = level >= ND_LEVEL_TIMED_READS,
                      .is_quiet = is_local};
}

nd_arg validation_encode(const validation *v, uint8_t flags, uint32_t draw, uint8_t how[HOW_BYTES])
{
    how[0] = flags;
    put64(how + 1, v->seed - draw); /* an earlier time is safe */
    put64(how + HOW_UNTIMED_BYTES, (uint64_t)(flags & HOW_CHECKS ? v->latest_ms : v->floor_ms));
    return (nd_arg){how, v->is_timed ? HOW_BYTES : HOW_UNTIMED_BYTES};
}

static read_mark decode_reply(const validation *v, const uint8_t *reply)
{
    read_mark mark = {.version = get64(reply + 1), .hash = get64(reply + 17)};
    if (v->is_timed || reply[0] == OPTIMISTIC_READ_QUIET)
        mark.now_ms = (int64_t)get64(reply + 9);
    else
        mark.term = get64(reply + 9);
    return mark;
}

read_mark validation_record_read(validation *v, const uint8_t reply[OPTIMISTIC_READ_BYTES])
{
    const read_mark mark = decode_reply(v, reply);
    v->earliest_ms = mark.now_ms < v->earliest_ms ? mark.now_ms : v->earliest_ms;
    v->latest_ms = mark.now_ms > v->latest_ms ? mark.now_ms : v->latest_ms;
    v->is_quiet &= reply[0] == OPTIMISTIC_READ_QUIET;
    return mark;
}

bool validation_needs_checks(const validation *v)
{
    return !v->is_quiet || v->latest_ms - QUIET_EXPIRY_MS > v->earliest_ms;
}

bool validation_check_agrees(const validation *v, const read_mark *seen, const uint8_t reply[OPTIMISTIC_READ_BYTES])
{
    const read_mark mark = decode_reply(v, reply);
    return mark.version == seen->version && mark.term == seen->term && mark.hash == seen->hash;
}
