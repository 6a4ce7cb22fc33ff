/* A mark holds until its key changes, or until very many other keys have been watched and left unchanged. */
#include "groups/rows/watch.h"

#include <stdio.h>

static watch_table table;

static nd_arg key_of(const uint64_t *number) { return (nd_arg){(const uint8_t *)number, sizeof *number}; }

static uint64_t watch(uint64_t number)
{
    const nd_arg key = key_of(&number);
    return watch_current_version(&table, 0, &key);
}

static bool holds(uint64_t number, uint64_t mark)
{
    const nd_arg key = key_of(&number);
    return watch_is_unchanged(&table, 0, &key, mark);
}

static void change(uint64_t number)
{
    const nd_arg key = key_of(&number);
    watch_on_key_change(&table, &key);
}

static void test_keys_that_were_changed_take_no_room(void)
{
    const uint64_t mark = watch(1);
    for (uint64_t number = 2; number < 3 * WATCH_KEYS_KEPT; number++) {
        watch(number);
        change(number);
    }
    ND_ASSERT(holds(1, mark) && table.n == 1);
}

static void test_only_the_oldest_marks_end(void)
{
    const uint64_t forgotten = watch(1), repeated = watch(2);
    static uint64_t marks[WATCH_KEYS_KEPT];
    for (uint64_t number = 3; number < 4 * WATCH_KEYS_KEPT; number++) {
        const uint64_t age = WATCH_KEYS_KEPT - 2; /* key 2 is watched meanwhile too */
        marks[number % WATCH_KEYS_KEPT] = watch(number);
        ND_ASSERT(number < 3 + age || holds(number - age, marks[(number - age) % WATCH_KEYS_KEPT]));
        ND_ASSERT(number % 1000 || watch(2) == repeated);
        ND_ASSERT(table.n <= 2 * WATCH_KEYS_KEPT);
    }
    ND_ASSERT(!holds(1, forgotten) && watch(1) != forgotten);
}

static void test_a_change_ends_the_mark_of_its_key_alone(void)
{
    enum { KEYS = WATCH_KEYS_KEPT + 20000 };
    static uint64_t marks[KEYS];
    for (uint64_t number = 1; number < KEYS; number++)
        marks[number] = watch(number);
    for (uint64_t number = 3; number < KEYS; number += 3)
        change(number);
    for (uint64_t number = 1; number < KEYS; number++)
        ND_ASSERT(holds(number, marks[number]) == (number % 3 != 0));
    ND_ASSERT(watch(3) != marks[3] && !holds(3, marks[3]));
}

int main(void)
{
    void (*const tests[])(void) = {test_keys_that_were_changed_take_no_room, test_only_the_oldest_marks_end,
                                   test_a_change_ends_the_mark_of_its_key_alone};
    for (size_t i = 0; i < sizeof tests / sizeof *tests; i++) {
        watch_init(&table, UINT64_MAX - 300);
        tests[i]();
        watch_free(&table);
    }
    puts("ok");
    return 0;
}
