/* Which key the next request is about.
 *
 * Zipf's law by the method of Gray and others, "Quickly generating billion-record synthetic databases" (SIGMOD 1994): one random
 * number and one power for each key. Their ranks are spread over the key space by a multiplication with a prime, which is a
 * permutation: the busy keys are not neighbours.
 */
#include <math.h>

#include "load/load_impl.h"

#define SPREAD 2654435761ull /* a prime above any number of keys that is in use */
#define EXACT_TERMS 100000

/* Returns the sum of i^-theta for i = 1..n. The first terms are added exactly, and an integral approximates the
 * rest. */
static double zeta(uint64_t n, double theta)
{
    uint64_t exact = n < EXACT_TERMS ? n : EXACT_TERMS;
    double sum = 0;
    for (uint64_t i = exact; i > 0; i--)
        sum += pow((double)i, -theta);
    if (n > exact)
        sum += (pow((double)n + 0.5, 1 - theta) - pow((double)exact + 0.5, 1 - theta)) / (1 - theta);
    return sum;
}

void load_init_key_picker(picker *p, const nd_load_phase *phase)
{
    *p = (picker){.first = phase->first_key,
                  .stride = phase->stride,
                  .keys = phase->keys,
                  .order = phase->order,
                  .theta = phase->theta};
    if (p->order != ND_LOAD_ZIPF && p->order != ND_LOAD_LATEST)
        return;
    p->alpha = 1 / (1 - p->theta);
    p->zeta = zeta(p->keys, p->theta);
    p->second = 1 + pow(0.5, p->theta);
    p->eta = (1 - pow(2 / (double)p->keys, 1 - p->theta)) / (1 - p->second / p->zeta);
}

static uint64_t zipf_rank(nd_load *l)
{
    const picker *p = &l->picker;
    double u = load_random_fraction(l), scaled = u * p->zeta;
    if (scaled < 1)
        return 0;
    if (scaled < p->second)
        return p->keys > 1 ? 1 : 0;
    uint64_t found = (uint64_t)((double)p->keys * pow(p->eta * u - p->eta + 1, p->alpha));
    return found < p->keys ? found : p->keys - 1;
}

static uint64_t random_key(nd_load *l)
{
    const picker *p = &l->picker;
    if (p->order == ND_LOAD_ZIPF)
        return zipf_rank(l) * SPREAD % p->keys;
    if (p->order == ND_LOAD_UNIFORM)
        return load_random_below(l, p->keys);
    uint64_t end = __atomic_load_n(&l->common->next_key, __ATOMIC_RELAXED), back = zipf_rank(l);
    return end > back ? end - 1 - back : 0;
}

uint64_t load_pick_key(nd_load *l, uint32_t flags)
{
    picker *p = &l->picker;
    if (flags & ND_LOAD_INSERTS)
        return __atomic_fetch_add(&l->common->next_key, 1, __ATOMIC_RELAXED);
    if (p->order == ND_LOAD_SEQUENTIAL)
        return (p->first + p->next++ * p->stride) % p->keys;
    uint64_t key = random_key(l);
    if (p->stride == 1)
        return key;
    key = key - key % p->stride + p->first;
    return key < p->keys ? key : p->first;
}
