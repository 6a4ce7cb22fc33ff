/* congestion.c: see congestion.h. */
#include "wal/congestion.h"

#define CROWD 2 /* other writes in flight, from which on a write is not alone */
#define EVIDENCE_NEEDED 8
#define BATCHES 1024          /* between two measurements */
#define USELESS_BATCH_COST 32 /* a batch that saved no time counts as this many */
#define RECENT_BATCHES 4
#define AVERAGED_APPENDS 32
#define DECAY 65536 /* writes in a crowd, over which an estimate that was too high fades */

static void update_lone_time(nd_congestion *c, uint64_t us, uint32_t others)
{
    const uint64_t ns = us * 1000, known = c->lone_ns;
    if (others < CROWD)
        c->lone_ns = ns < known ? ns : (known + ns) / 2;
    else
        c->lone_ns = ns < known ? (known + ns) / 2 : known - known / DECAY;
}

void nd_congestion_on_append(nd_congestion *c, uint64_t us, uint32_t others)
{
    update_lone_time(c, us, others);
    const bool queued = others >= CROWD && us >= ND_CONGESTION_SLOW_US && us * 1000 > c->lone_ns / 4 * 5;
    const int32_t evidence = c->evidence + (queued ? 1 : -2);
    if (evidence >= EVIDENCE_NEEDED)
        c->batches = BATCHES;
    c->evidence = evidence < 0 || evidence >= EVIDENCE_NEEDED ? 0 : evidence;
}

void nd_congestion_on_batch(nd_congestion *c, uint64_t us, uint32_t others, uint32_t appends)
{
    update_lone_time(c, us, others);
    const int32_t sharing = c->sharing;
    c->sharing = appends > 1 ? RECENT_BATCHES : sharing - (sharing > 0);
    const bool useless = (c->sharing == 0 && others == 0) || us < ND_CONGESTION_SLOW_US / 2;
    if (c->batches > 0)
        c->batches -= useless ? USELESS_BATCH_COST : 1;
}

void nd_congestion_on_durable(nd_congestion *c, uint64_t us, bool by_journal)
{
    _Atomic uint64_t *average = by_journal ? &c->journal_ns : &c->direct_ns;
    *average = (*average * (AVERAGED_APPENDS - 1) + us * 1000) / AVERAGED_APPENDS;
    if (by_journal && c->journal_ns > c->direct_ns)
        c->batches = 0;
}
