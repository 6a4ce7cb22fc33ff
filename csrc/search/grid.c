/* grid.c: finds the locations near a point without visiting the others.
 *
 * The earth is divided into rows by latitude, and these into cells by longitude, of about 600 by 300 metres. Each
 * location has an entry: row, cell and document in 64 bits. The entries are sorted, except for a few of the newest.
 */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "search/query_impl.h"

#define ROWS 32768
#define CELLS 131072
#define UNSORTED_MAX 4096
#define MARGIN 1e-7 /* radians, against rounding */

static uint64_t row_of(double latitude) { return (uint64_t)fmin(fmax((latitude + 90) / 180 * ROWS, 0), ROWS - 1); }

static uint64_t cell_of(double longitude)
{
    return (uint64_t)fmin(fmax((longitude + 180) / 360 * CELLS, 0), CELLS - 1);
}

static uint64_t *entries_of(const column *c) { return (void *)c->cells.p; }

static int compare_entries(const void *a, const void *b)
{
    const uint64_t left = *(const uint64_t *)a, right = *(const uint64_t *)b;
    return (left > right) - (left < right);
}

/* Returns the position of the first of n sorted entries that is not below `least`. */
static uint64_t lower_bound(const uint64_t *entries, uint64_t n, uint64_t least)
{
    uint64_t low = 0;
    while (low < n) {
        const uint64_t middle = (low + n) / 2;
        if (entries[middle] < least)
            low = middle + 1;
        else
            n = middle;
    }
    return low;
}

static void add_location(column *c, double longitude, double latitude, uint32_t number)
{
    search_buffer_append(&c->cells, &(uint64_t){(row_of(latitude) * CELLS + cell_of(longitude)) << 32 | number}, 8);
    if (c->cells.len / 8 - c->cells_sorted < UNSORTED_MAX)
        return;
    uint64_t *entries = entries_of(c), newest[UNSORTED_MAX];
    memcpy(newest, entries + c->cells_sorted, sizeof newest);
    qsort(newest, UNSORTED_MAX, 8, compare_entries);
    for (uint64_t i = UNSORTED_MAX, end = c->cells_sorted; i-- > 0;) {
        const uint64_t at = lower_bound(entries, end, newest[i]);
        memmove(entries + at + i + 1, entries + at, (end - at) * 8);
        entries[at + i] = newest[i];
        end = at;
    }
    c->cells_sorted += UNSORTED_MAX;
}

void grid_add(nd_index *x, column *c, uint32_t number)
{
    const uint64_t more = c->more ? c->more[number] : 0, before = c->cells.len;
    if (!isnan(c->number[number]))
        add_location(c, c->number[number], c->latitude[number], number);
    for (uint64_t at = 0; at < (more & 0xFFFFFF); at += 16) {
        double location[2];
        memcpy(location, x->kept.p + (more >> 24) + at, sizeof location);
        add_location(c, location[0], location[1], number);
    }
    x->bytes += c->cells.len - before;
}

void grid_renumber(nd_index *x, column *c, const uint32_t *to)
{
    uint64_t *entries = entries_of(c), n = 0, sorted = 0;
    for (uint64_t i = 0; i < c->cells.len / 8; i++) {
        const uint32_t number = to[(uint32_t)entries[i]];
        if (number == NONE)
            continue;
        entries[n++] = entries[i] >> 32 << 32 | number;
        sorted += i < c->cells_sorted;
    }
    x->bytes -= c->cells.len - 8 * n;
    c->cells.len = 8 * n;
    c->cells_sorted = sorted;
}

static void find_in_box(const column *c, double west, double east, double south, double north, uint64_t *bits)
{
    const uint64_t *entries = entries_of(c), n = c->cells_sorted;
    const uint64_t first_row = row_of(south), last_row = row_of(north), first = cell_of(west), last = cell_of(east);
    for (uint64_t row = first_row; n && row <= last_row; row++)
        for (uint64_t i = lower_bound(entries, n, (row * CELLS + first) << 32);
             i < n && entries[i] >> 32 <= row * CELLS + last; i++)
            set_bit(bits, (uint32_t)entries[i]);
    for (uint64_t i = n; i < c->cells.len / 8; i++) {
        const uint64_t row = (entries[i] >> 32) / CELLS, cell = (entries[i] >> 32) % CELLS;
        if (row >= first_row && row <= last_row && cell >= first && cell <= last)
            set_bit(bits, (uint32_t)entries[i]);
    }
}

void grid_find(const column *c, double longitude, double latitude, double radians, uint64_t *bits)
{
    const double degree = M_PI / 180, height = (radians + MARGIN) / degree;
    const double south = latitude - height, north = latitude + height;
    if (!(south > -90 && north < 90)) { /* the circle includes a pole */
        find_in_box(c, -180, 180, fmin(south, 180 - north), fmax(north, -180 - south), bits);
        return;
    }
    const double width = asin(fmin(1, sin(height * degree) / cos(latitude * degree))) / degree;
    for (int turns = -1; turns <= 1; turns++) { /* it may cross the 180th meridian */
        const double centre = remainder(longitude, 360) + 360 * turns;
        if (centre + width >= -180 && centre - width <= 180)
            find_in_box(c, centre - width, centre + width, south, north, bits);
    }
}
