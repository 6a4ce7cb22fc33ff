/* group_steps.c: see group_steps.h. */
#include "groups/requests/group_steps.h"

#include "engine/entry.h"

#define VSHARD_BITS 10
static_assert(ND_VSHARDS == 1 << VSHARD_BITS, "a lock's vShard and its count share a u16");

/* Removes the first n bytes, and returns them. */
static nd_arg take_bytes(nd_arg *from, uint32_t n)
{
    const nd_arg taken = {from->ptr, n};
    if (n)
        *from = (nd_arg){from->ptr + n, from->len - n};
    return taken;
}

step_walk walk_group_step(const nd_engine *e, const nd_cmdrow *row, const nd_arg *argv)
{
    return row == e->group_locks_row ? walk_group_locks(&argv[3]) : (step_walk){argv[4], argv[3], true};
}

static bool next_lock(step_walk *w, vshard_step *step)
{
    if (w->rest.len < 2)
        return false;
    const uint32_t head = get16(w->rest.ptr), count = head >> VSHARD_BITS;
    const uint32_t size = count == GROUP_LOCK_WHOLE ? 0 : 2 * count;
    if (w->rest.len - 2 < size)
        return false;
    *step = (vshard_step){
        .vshard = head % ND_VSHARDS, .keys = {w->rest.ptr + 2, size}, .is_whole = count == GROUP_LOCK_WHOLE};
    step->encoded = take_bytes(&w->rest, 2 + size);
    return true;
}

/* Returns the offset after the command at `at`, or 0 if it overruns the buffer. */
static size_t end_of_command(const nd_arg *commands, size_t at)
{
    uint32_t argc = get32(commands->ptr + at + 4);
    for (at += COMMAND_HEADER; argc && at + 4 <= commands->len; argc--)
        at += 4 + (size_t)get32(commands->ptr + at);
    return argc == 0 && at <= commands->len ? at : 0;
}

static bool next_slice(step_walk *w, vshard_step *step)
{
    if (w->rest.len < COMMAND_HEADER)
        return false;
    const uint32_t vshard = get16(w->rest.ptr + 2);
    uint32_t commands = 0, members = 0;
    size_t end = 0;
    for (; end + COMMAND_HEADER <= w->rest.len && get16(w->rest.ptr + end + 2) == vshard; commands++)
        if (!(end = end_of_command(&w->rest, end)))
            return false;
    for (uint32_t counted = 0; counted < commands && members < w->counts.len;)
        counted += w->counts.ptr[members++];
    *step = (vshard_step){.vshard = vshard};
    step->encoded = take_bytes(&w->rest, (uint32_t)end);
    step->counts = take_bytes(&w->counts, members);
    return true;
}

bool next_vshard_step(step_walk *w, vshard_step *step)
{
    return w->has_slices ? next_slice(w, step) : next_lock(w, step);
}

void group_locks_add(bytes *locks, uint32_t vshard, const nd_arg *keys, bool is_whole)
{
    const uint32_t count = is_whole ? GROUP_LOCK_WHOLE : keys->len / 2;
    ND_ASSERT(is_whole || count < GROUP_LOCK_WHOLE);
    bytes_add(locks, &(uint16_t){(uint16_t)(vshard | count << VSHARD_BITS)}, 2);
    bytes_add(locks, keys->ptr, is_whole ? 0 : keys->len);
}

bool next_vshard_reply(nd_arg *rest, uint32_t *vshard, nd_arg *reply)
{
    if (rest->len < GROUP_REPLY_HEADER || rest->len - GROUP_REPLY_HEADER < get32(rest->ptr + 2))
        return false;
    const nd_arg header = take_bytes(rest, GROUP_REPLY_HEADER);
    *vshard = get16(header.ptr);
    *reply = take_bytes(rest, get32(header.ptr + 2));
    return true;
}
