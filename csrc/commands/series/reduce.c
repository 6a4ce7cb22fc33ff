/* reduce.c: see reduce.h. */
#include "commands/series/reduce.h"

#include <errno.h>

#include "commands/series/series.h"

typedef struct indexed_sample { /* a sample and its input position, since order affects a sum's last bit */
    int64_t ts;
    double v;
    uint64_t at;
} indexed_sample;

static int compare_samples(const void *a, const void *b)
{
    const indexed_sample *x = a, *y = b;
    if (x->ts != y->ts)
        return x->ts < y->ts ? -1 : 1;
    return (x->at > y->at) - (x->at < y->at);
}

int64_t nd_series_reduce(const uint8_t *samples, uint64_t n, const char *reducer, bool back, uint64_t count,
                         uint32_t resp, uint8_t **out)
{
    const int kind = aggregator_parse(&(nd_arg){(const uint8_t *)reducer, (uint32_t)strlen(reducer)});
    if (kind < 0 || kind == AGGREGATE_TWA || kind == AGGREGATE_FIRST || kind == AGGREGATE_LAST)
        return -EINVAL;
    indexed_sample *all = malloc((n + 1) * sizeof *all);
    nd_reply reply;
    ND_ASSERT(all);
    nd_reply_init(&reply);
    reply.resp = (uint8_t)resp;
    for (uint64_t i = 0; i < n; i++) {
        memcpy(&all[i], samples + 16 * i, 16);
        all[i].at = i;
    }
    qsort(all, n, sizeof *all, compare_samples);
    uint64_t rows = 0, left;
    for (uint64_t i = 0; i < n; i++)
        rows += i == 0 || all[i].ts != all[i - 1].ts;
    left = rows < count ? rows : count;
    nd_reply_array(&reply, left);
    for (uint64_t i = back ? n : 0; left > 0; left--) {
        uint64_t first = back ? i - 1 : i, end = first + 1;
        while (back && first > 0 && all[first - 1].ts == all[first].ts)
            first--;
        while (!back && end < n && all[end].ts == all[first].ts)
            end++;
        aggregate a = {0};
        for (uint64_t k = first; k < end; k++)
            aggregate_add(&a, (aggregator)kind, &all[k].ts, &all[k].v, 1);
        nd_reply_array(&reply, 2);
        nd_reply_int(&reply, all[first].ts);
        series_put_value(&reply, aggregate_value(&a, (aggregator)kind));
        i = back ? first : end;
    }
    free(all);
    *out = reply.buf;
    return (int64_t)reply.len;
}

void nd_series_free(uint8_t *p) { free(p); }
