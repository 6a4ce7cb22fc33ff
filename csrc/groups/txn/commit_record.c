/* commit_record.c: see commit_record.h. */
#include "groups/txn/commit_record.h"

#include "base/levels.h"
#include "base/num.h"
#include "engine/entry.h"
#include "groups/requests/group_steps.h"
#include "groups/txn/batch_members.h"

typedef struct slice_layout {
    uint32_t size, counts_len;
    uint8_t *commands, *counts; /* where those of the next member go */
} slice_layout;

static size_t time_command_size(const nd_engine *e, const nd_arg *time, uint32_t counts_len)
{
    return logged_command_size((nd_arg[]){command_name_arg(e->time_row), *time, {NULL, counts_len}}, 3);
}

uint8_t *slice_append_time(const nd_engine *e, bytes *slice, uint16_t vshard, const nd_arg *time, uint32_t counts_len)
{
    log_encode(slice, e->time_row->id, vshard, (nd_arg[]){command_name_arg(e->time_row), *time, text_arg("")}, 3);
    uint8_t *counts = bytes_reserve(slice, counts_len);
    put32(counts - 4, counts_len);
    slice->len += counts_len;
    return counts;
}

static uint16_t record_flags(const dist_txn *s)
{
    return (logs_commit_early(s) ? RECORD_EARLY : 0) | (s->lacks_time ? RECORD_LACKS_TIME : 0) |
           (s->is_conditional ? RECORD_CONDITIONAL : 0);
}

/* Appends the participant's header. The record must have room for it and for the slice, so that it does not move. */
static void begin_slice(dist_txn *s, participant *p, uint32_t size)
{
    uint8_t *header = s->record.p + s->record.len;
    ND_ASSERT(s->record.cap - s->record.len >= PART_HEADER + (size_t)size);
    put16(header, p->vshard);
    put16(header + 2, record_flags(s));
    put32(header + 4, size);
    s->record.len += PART_HEADER;
    p->slice = (nd_arg){header + PART_HEADER, size};
}

/* Lets the last header also serve this participant. */
static void continue_slice(dist_txn *s, uint8_t *header, participant *p, uint32_t size)
{
    put16(header + 2, get16(header + 2) | RECORD_SPANS);
    put32(header + 4, get32(header + 4) + size);
    p->slice = (nd_arg){s->record.p + s->record.len, size};
}

bool commit_record_from_shares(const nd_engine *e, dist_txn *s)
{
    slice_layout slices[ND_VSHARDS];
    char text[ND_I64_CHARS];
    const nd_arg time = {(const uint8_t *)text,
                         (uint32_t)nd_print_i64(text, s->lacks_time ? 0 : participants_latest_lock_time(s))};
    const uint32_t time_size = s->lacks_time ? 0 : (uint32_t)time_command_size(e, &time, 0);
    size_t commands_size = 0, counts_size = 0;
    memset(slices, 0, s->n * sizeof *slices);
    for (const batch_member *m = s->batch->first; m; m = m->next)
        for (const member_share *h = m->shares; h < m->shares + m->n_shares; h++) {
            slices[h->part].size += h->encoded.len;
            slices[h->part].counts_len += h->commands ? 4 : 0;
            commands_size += h->encoded.len;
            counts_size += h->commands ? 4 : 0;
        }
    ND_ASSERT(s->record.len == 0);
    const size_t size = s->n * (size_t)(PART_HEADER + time_size) + commands_size;
    uint8_t *spare = bytes_reserve(&s->record, size + counts_size) + size; /* for counts that are not in the record */
    uint8_t *header = NULL;
    for (uint32_t i = 0; i < s->n; i++) {
        participant *p = &s->parts[i];
        slice_layout *at = &slices[i];
        const bool has_time = at->size && !s->lacks_time;
        const uint32_t slice_size = at->size + (has_time ? time_size + at->counts_len : 0);
        if (i > 0 && at->size && slices[i - 1].size && e->level >= ND_LEVEL_GROUP_STEPS) {
            continue_slice(s, header, p, slice_size);
        } else {
            header = s->record.p + s->record.len;
            begin_slice(s, p, slice_size);
        }
        at->counts = has_time ? slice_append_time(e, &s->record, p->vshard, &time, at->counts_len) : spare;
        spare += has_time ? 0 : at->counts_len;
        p->counts = (nd_arg){at->counts, at->counts_len};
        at->commands = s->record.p + s->record.len;
        s->record.len += at->size;
    }
    for (const batch_member *m = s->batch->first; m; m = m->next)
        for (const member_share *h = m->shares; h < m->shares + m->n_shares; h++) {
            slice_layout *at = &slices[h->part];
            if (!h->commands)
                continue;
            memcpy(at->commands, h->encoded.ptr, h->encoded.len);
            at->commands += h->encoded.len;
            put32(at->counts, h->commands);
            at->counts += 4;
        }
    return commands_size > 0;
}

void commit_record_from_participants(dist_txn *s)
{
    size_t size = 0;
    for (const participant *p = s->parts; p < s->parts + s->n; p++)
        size += PART_HEADER + p->commands.len;
    ND_ASSERT(s->record.len == 0);
    bytes_reserve(&s->record, size + 1);
    for (participant *p = s->parts; p < s->parts + s->n; p++) {
        begin_slice(s, p, (uint32_t)p->commands.len);
        bytes_add(&s->record, p->commands.p, p->commands.len);
    }
}

uint32_t commit_record_adopt(dist_txn *s, uint8_t *record, size_t len)
{
    s->record = (bytes){record, len, len};
    for (size_t at = 0; at < len; at += PART_HEADER + get32(record + at + 4)) {
        const nd_arg commands = {record + at + PART_HEADER, get32(record + at + 4)};
        vshard_step slice;
        if (!(get16(record + at + 2) & RECORD_SPANS)) {
            participant_new(s, get16(record + at))->slice = commands;
            continue;
        }
        for (step_walk w = walk_slices(&commands); next_vshard_step(&w, &slice);)
            participant_new(s, slice.vshard)->slice = slice.encoded;
    }
    return len ? get16(record + 2) : 0;
}
