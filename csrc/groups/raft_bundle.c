/* raft_bundle.c: see raft_bundle.h. */
#include "groups/raft_bundle.h"

#include <errno.h>
#include <string.h>

#include "engine/entry.h"
#include "groups/log/log_tail.h"
#include "groups/replica.h"

#define BODY_HEADER 8
#define PART_HEADER 8
#define MESSAGE sizeof(nd_fast_path_msg)

static_assert(MESSAGE == 80, "members of other versions read these bytes");
static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "integers are written as they stand in memory");

static nd_fast_path_msg message_at(const uint8_t *body, uint32_t i)
{
    nd_fast_path_msg m;
    memcpy(&m, body + BODY_HEADER + i * MESSAGE, MESSAGE);
    return m;
}

/* ---- sending ---- */

uint32_t nd_raft_bundle_count_fitting(nd_engine *e, const nd_fast_path_msg *msgs, uint32_t n, uint64_t bytes_max,
                                      uint64_t *bytes)
{
    uint32_t fit = 0;
    *bytes = BODY_HEADER;
    for (; fit < n; fit++) {
        const nd_fast_path_msg *m = &msgs[fit];
        uint64_t needs = m->entries ? nd_engine_entries_bytes(e, m->group, m->prev + 1, m->last) : 0;
        if ((m->entries && !needs) || (fit && *bytes + MESSAGE + needs > bytes_max))
            break;
        *bytes += MESSAGE + needs;
    }
    return fit;
}

void nd_raft_bundle_write(nd_engine *e, const nd_fast_path_msg *msgs, uint32_t n, uint8_t *out)
{
    put32(out, n);
    put32(out + 4, 0);
    memcpy(out + BODY_HEADER, msgs, n * MESSAGE);
    out += BODY_HEADER + n * MESSAGE;
    for (uint32_t i = 0; i < n; i++) {
        if (!msgs[i].entries)
            continue;
        nd_engine_copy_cached_entries(e, msgs[i].group, msgs[i].prev + 1, msgs[i].last, out);
        out += nd_engine_entries_bytes(e, msgs[i].group, msgs[i].prev + 1, msgs[i].last);
    }
}

/* ---- receiving ---- */

int64_t nd_raft_bundle_check(const uint8_t *body, uint64_t len, uint32_t *entries)
{
    *entries = 0;
    if (len < BODY_HEADER || get32(body + 4))
        return -EBADMSG;
    uint64_t n = get32(body), at = BODY_HEADER + n * MESSAGE;
    if (at > len)
        return -EBADMSG;
    for (uint32_t i = 0; i < n; i++) {
        nd_fast_path_msg m = message_at(body, i);
        bool append = m.kind == ND_FAST_PATH_APPEND;
        if (m.group >= ND_GROUPS_MAX || (!append && (m.kind != ND_FAST_PATH_ANSWER || m.entries)) || !m.term ||
            m.term >> 62 || m.last >> 62 || (append && (m.last < m.prev || m.last - m.prev != m.entries || !m.prev)))
            return -EBADMSG;
        for (uint32_t k = 0; k < m.entries; k++) {
            if (len - at < PART_HEADER || get32(body + at) > len - at - PART_HEADER)
                return -EBADMSG;
            at += PART_HEADER + get32(body + at);
        }
        *entries += m.entries;
    }
    return at == len ? (int64_t)n : -EBADMSG;
}

uint32_t nd_raft_bundle_slow_path_groups(const nd_fast_path *s, const uint8_t *body, uint32_t *groups)
{
    uint32_t n = get32(body), found = 0;
    for (uint32_t i = 0; i < n && found < ND_GROUPS_MAX; i++) {
        uint32_t group = message_at(body, i).group;
        if (!nd_fast_path_get_state(s, group))
            groups[found++] = group;
    }
    return found;
}

uint32_t nd_raft_bundle_process(nd_engine *e, nd_fast_path *s, uint32_t peer, const uint8_t *body, uint64_t turn,
                                uint64_t now_us, nd_wal_rec *recs, uint32_t *recs_n, uint32_t *left)
{
    uint32_t n = get32(body), left_n = 0, most = 0;
    const uint8_t *part = body + BODY_HEADER + n * MESSAGE;
    for (uint32_t i = 0; i < n; i++)
        most = message_at(body, i).entries > most ? message_at(body, i).entries : most;
    uint32_t *sizes = malloc((most + 1) * sizeof *sizes);
    ND_ASSERT(sizes);
    *recs_n = 0;
    for (uint32_t i = 0; i < n; i++) {
        nd_fast_path_msg m = message_at(body, i);
        nd_wal_rec *own = recs + *recs_n;
        bool commands = true;
        m.peer = peer;
        for (uint32_t k = 0; k < m.entries; k++) {
            sizes[k] = get32(part);
            commands &= get32(part + 4) == ND_WAL_DATA;
            own[k] = (nd_wal_rec){.type = ND_WAL_ENTRY,
                                  .kind = ND_WAL_DATA,
                                  .group = m.group,
                                  .term = m.term,
                                  .index = m.prev + 1 + k,
                                  .data = part + PART_HEADER,
                                  .len = sizes[k]};
            part += PART_HEADER + sizes[k];
        }
        if (!commands || !nd_fast_path_handle_message(s, &m, sizes, turn, now_us)) {
            left[left_n++] = i;
            continue;
        }
        for (uint32_t k = 0; k < m.entries; k++)
            nd_engine_cache_entry(e, m.group, own[k].index, m.term, ND_WAL_DATA, own[k].data, own[k].len);
        *recs_n += m.entries;
    }
    free(sizes);
    return left_n;
}
