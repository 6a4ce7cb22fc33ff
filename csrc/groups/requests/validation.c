/* validation.c: see validation.h. */
#include "groups/requests/validation.h"

#include "engine/entry.h"

void validation_begin(validation *v, bool is_local, uint64_t seed)
{
    *v = (validation){.seed = seed, .earliest_ms = INT64_MAX, .floor_ms = v->latest_ms, .is_quiet = is_local};
}

nd_arg validation_encode(const validation *v, uint8_t flags, uint32_t draw, uint8_t how[HOW_BYTES])
{
    how[0] = flags;
    put64(how + 1, v->seed - draw); /* an earlier time is safe */
    put64(how + HOW_UNTIMED_BYTES, (uint64_t)(flags & HOW_CHECKS ? v->latest_ms : v->floor_ms));
    return (nd_arg){how, HOW_BYTES};
}

static read_mark decode_reply(const uint8_t *reply)
{
    return (read_mark){.version = get64(reply + 1), .now_ms = (int64_t)get64(reply + 9), .hash = get64(reply + 17)};
}

read_mark validation_record_read(validation *v, const uint8_t reply[OPTIMISTIC_READ_BYTES])
{
    const read_mark mark = decode_reply(reply);
    v->earliest_ms = mark.now_ms < v->earliest_ms ? mark.now_ms : v->earliest_ms;
    v->latest_ms = mark.now_ms > v->latest_ms ? mark.now_ms : v->latest_ms;
    v->is_quiet &= reply[0] == OPTIMISTIC_READ_QUIET;
    return mark;
}

bool validation_needs_checks(const validation *v)
{
    return !v->is_quiet || v->latest_ms - QUIET_EXPIRY_MS > v->earliest_ms;
}

bool validation_check_agrees(const read_mark *seen, const uint8_t reply[OPTIMISTIC_READ_BYTES])
{
    const read_mark mark = decode_reply(reply);
    return mark.version == seen->version && mark.hash == seen->hash;
}
