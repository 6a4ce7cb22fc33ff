/* disturb.c: the functions of engine/disturb.h. The seed of a run chooses which places are disturbed, and how often. */
#include "engine/disturb.h"

#include <string.h>

#include "groups/queues/deferred.h"
#include "store/rowhash.h"

#define EXPORTED __attribute__((visibility("default")))
#define MARKS_MAX 64
#define DELAYED_MAX 4096
#define SMALL_WINDOW_BYTES 64

static struct {
    const char *name;
    uint64_t count;
} marks[MARKS_MAX];
static struct {
    nd_engine *engine;
    deferred_cmd *command;
} delayed[DELAYED_MAX];
static uint32_t marks_n, delayed_n;
static uint64_t run_seed, draws; /* run_seed 0: nothing is disturbed */

EXPORTED void disturb_begin_run(uint64_t seed)
{
    run_seed = draws = seed;
    marks_n = 0;
}

/* Returns the name of the run's i-th mark and sets *count, or returns NULL after the last. */
EXPORTED const char *disturb_get_mark(uint32_t i, uint64_t *count)
{
    *count = i < marks_n ? marks[i].count : 0;
    return i < marks_n ? marks[i].name : NULL;
}

void disturb_count_mark(const char *mark)
{
    uint32_t i = 0;
    while (i < marks_n && strcmp(marks[i].name, mark) != 0)
        i++;
    ND_ASSERT(i < MARKS_MAX);
    marks[i].count = i == marks_n ? 1 : marks[i].count + 1;
    marks[i].name = mark;
    marks_n += i == marks_n;
}

static bool one_in(uint32_t n) { return nd_mix64(++draws) % n == 0; }

/* Returns how seldom the run disturbs this place, or 0 for never. */
static uint32_t rarity_of(const char *mark)
{
    static const uint32_t rarities[] = {0, 0, 0, 3, 20, 200};
    uint64_t hash = run_seed;
    for (; *mark; mark++)
        hash = nd_mix64(hash + (uint8_t)*mark);
    return run_seed ? rarities[hash % (sizeof rarities / sizeof *rarities)] : 0;
}

bool disturb_by_chance(const char *mark)
{
    const uint32_t rarity = rarity_of(mark);
    if (!rarity || !one_in(rarity))
        return false;
    disturb_count_mark(mark);
    return true;
}

bool disturb_by_delay(nd_engine *e, const char *mark, const vshard_request *req)
{
    const bool is_internal = req->to->src & SRC_REMOTE
                                 ? (req->row->flags & ND_CMD_INTERNAL) && req->row != e->exec_row &&
                                       req->row != e->read_row && req->row != e->call_row
                                 : req->to->conn & CONN_CALL;
    if (is_internal || delayed_n == DELAYED_MAX || !disturb_by_chance(mark))
        return false;
    delayed[delayed_n].engine = e;
    delayed[delayed_n].command = deferred_new(e, req);
    delayed_n += delayed[delayed_n].command != NULL;
    return true;
}

static deferred_cmd *take_delayed(uint32_t i)
{
    deferred_cmd *command = delayed[i].command;
    delayed[i] = delayed[--delayed_n];
    return command;
}

void disturb_begin_turn(nd_engine *e)
{
    if (rarity_of("window"))
        e->window = SMALL_WINDOW_BYTES;
    for (uint32_t i = delayed_n; i-- > 0;)
        if (delayed[i].engine == e && one_in(3))
            deferred_resubmit_command(e, take_delayed(i));
}

void disturb_free(nd_engine *e)
{
    for (uint32_t i = delayed_n; i-- > 0;)
        if (delayed[i].engine == e)
            deferred_drop(e, take_delayed(i));
}
