/* test_turn_time.c: a pipeline of slow commands gets one time budget in each turn, wherever and whenever its commands run. */
#include "talk_kit.h"

#define PIPELINE 6

static uint64_t runs(const worker *w, uint16_t id)
{
    return w->engine->m->by_command[nd_cmdtab_by_id(w->tab, id)->number].runs;
}

/* Sends the command PIPELINE times to worker 0. The worker that has the key runs few in each turn, as each is above the budget. */
static void takes_turns(worker *ws, client *c, uint32_t owner, uint16_t id, const char *command, const char *reply)
{
    const uint64_t end = runs(&ws[owner], id) + PIPELINE;
    for (int i = 0; i < PIPELINE; i++)
        lines(c, "%s\n", command);
    while (runs(&ws[owner], id) < end) {
        const uint64_t before = runs(&ws[owner], id);
        client_io(c);
        if (turn_if_called(&ws[0], 0) + turn_if_called(&ws[1], 0) == 0)
            ND_ASSERT(somebody_is_called(ws, c, 1));
        ND_ASSERT(runs(&ws[owner], id) <= before + 2); /* input that was kept, and new input */
    }
    char all[PIPELINE * 16];
    for (size_t i = 0; i < PIPELINE; i++)
        strcpy(all + i * strlen(reply), reply);
    expect(ws, c, all);
}

static void slow_commands_take_turns(uint32_t owner)
{
    worker ws[WORKERS];
    char read[64], write[128];
    const char *key = keys[owner][0];
    start_both(ws);
    client c = connect_to(&ws[0]);
    snprintf(read, sizeof read, "BITCOUNT %s", key);
    snprintf(write, sizeof write, "BITOP AND %s %s %s", key, key, key);
    lines(&c, "SETRANGE %s 7999999 x\n", key);
    expect(ws, &c, ":8000000\r\n");
    takes_turns(ws, &c, owner, 23, read, ":4\r\n");
    lines(&c, "%s\n", write); /* from now on its cost is known */
    expect(ws, &c, ":8000000\r\n");
    takes_turns(ws, &c, owner, 24, write, ":8000000\r\n");
    lines(&c, "SETRANGE %s 0 x\n", key); /* reads behind a write run when that is applied */
    for (int i = 0; i < PIPELINE; i++)
        lines(&c, "%s\n", read);
    const uint64_t before = runs(&ws[owner], 23);
    while (runs(&ws[owner], 23) == before) {
        client_io(&c);
        turn(&ws[0], 1);
        turn(&ws[1], 1);
    }
    ND_ASSERT(runs(&ws[owner], 23) <= before + 2);
    expect(ws, &c, ":8000000\r\n:8\r\n:8\r\n:8\r\n:8\r\n:8\r\n:8\r\n");
    client_end(&c);
    end_both(ws);
}

int main(void)
{
    turn_us = 50;
    choose_keys();
    slow_commands_take_turns(0);
    slow_commands_take_turns(1);
    return 0;
}
