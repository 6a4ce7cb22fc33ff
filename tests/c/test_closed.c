/* test_closed.c: what a member knows of its own age. A leader's log grows, members learn of commits late, answers are lost and come
 * out of order: a mark that is reached never promises more than the member has, and a member that keeps up is never much behind.
 */
#include "base/nd.h"
#include "raft/closed.h"

#include <string.h>

#define ASKS 8u
#define OPERATIONS 4000u

static uint64_t state;

static uint32_t draw(uint32_t below)
{
    state = state * 6364136223846793005u + 1442695040888963407u;
    return (uint32_t)(state >> 33) % below;
}

static void run(uint64_t seed, uint32_t lag)
{
    static uint64_t had[OPERATIONS + 1]; /* the leader's last entry, by time */
    nd_closed closed = {0};
    nd_closed_mark asks[ASKS] = {0};
    uint64_t applied = 0, oldest = 0;
    state = seed;
    memset(had, 0, sizeof had);
    for (uint64_t now = 1; now <= OPERATIONS; now++) {
        had[now] = had[now - 1] + (draw(3) ? draw(4) : 0);
        nd_closed_mark *one = &asks[draw(ASKS)];
        if (one->asked_us && draw(4)) /* the others are lost */
            nd_closed_timestamp_add(&closed, applied, one);
        *one = (nd_closed_mark){now, had[now], (int64_t)now};
        const uint64_t reaches = now > lag ? had[now - lag] : 0;
        applied = applied > reaches ? applied : reaches;
        const nd_closed_mark *mark = nd_closed_timestamp_latest_applied(&closed, applied);
        if (!mark)
            continue;
        ND_ASSERT(had[mark->asked_us] <= applied && mark->asked_us >= oldest);
        ND_ASSERT(now < 200 || now - mark->asked_us < 3 * lag + 150);
        oldest = mark->asked_us;
    }
    ND_ASSERT(oldest > OPERATIONS - 3 * lag - 150);
}

int main(void)
{
    for (uint64_t seed = 1; seed <= 300; seed++)
        run(seed, (uint32_t)seed % 100);
    return 0;
}
