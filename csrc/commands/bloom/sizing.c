/* sizing.c: see sizing.h. */
#include "commands/bloom/sizing.h"

#include <math.h>

#define MARGIN 0.8 /* leaves room for chance, so that a measured rate is within the error rate too */
#define BLOCK_BYTES_STEP 32
#define FINGERPRINTS 0x1p64

/* Layer n gets the share 1 / ((n + 1) (n + 2)), and these sum to 1. Unlike halving, this keeps late layers small. */
double bloom_layer_error(double error, uint32_t number) { return MARGIN * error / ((number + 1.0) * (number + 2.0)); }

static double integer_power(double base, uint64_t exponent)
{
    double result = 1;
    for (; exponent; exponent >>= 1, base *= base)
        if (exponent & 1)
            result *= base;
    return result;
}

/* Returns the probability that a block with this many items gives a false positive. */
static double block_false_positive_rate(const bloom_layer *layer, uint64_t items)
{
    const double still_clear = integer_power(1 - 1 / (8.0 * layer->block_bytes), items * layer->hashes);
    return integer_power(1 - still_clear, layer->hashes) + (double)items / FINGERPRINTS;
}

/* Items do not spread evenly over blocks. This averages the error over the Poisson distribution of a block's items. */
static double layer_false_positive_rate(const bloom_layer *layer)
{
    const double mean = (double)layer->capacity / layer->blocks, reach = 8 * sqrt(mean);
    const uint64_t first = mean > reach ? (uint64_t)(mean - reach) : 0;
    const uint64_t last = (uint64_t)(mean + reach) + 2 * BLOOM_HASHES_MAX;
    double weight = 1, weights = 0, sum = 0;
    for (uint64_t items = first; items <= last; items++) {
        weights += weight;
        sum += weight * block_false_positive_rate(layer, items);
        weight *= mean / (double)(items + 1);
    }
    return sum / weights;
}

bool bloom_layer_size(uint64_t capacity, double error, bloom_layer *out)
{
    *out = (bloom_layer){.capacity = capacity, .blocks = 1, .hashes = 1};
    while (out->hashes < BLOOM_HASHES_MAX && integer_power(0.5, out->hashes) > error)
        out->hashes++;
    for (uint16_t bytes = BLOOM_BLOCK_BYTES_MIN; bytes <= BLOOM_BLOCK_BYTES_MAX; bytes += BLOCK_BYTES_STEP) {
        out->block_bytes = bytes;
        if (block_false_positive_rate(out, capacity) <= error)
            return true;
    }
    uint64_t too_few = capacity / (8 * BLOOM_BLOCK_BYTES_MAX) + 1, enough = 2 * too_few;
    for (;; too_few = enough, enough *= 2) {
        if (enough > UINT32_MAX)
            return false;
        out->blocks = (uint32_t)enough;
        if (layer_false_positive_rate(out) <= error)
            break;
    }
    while (enough - too_few > 1) {
        out->blocks = (uint32_t)((too_few + enough) / 2);
        if (layer_false_positive_rate(out) <= error)
            enough = out->blocks;
        else
            too_few = out->blocks;
    }
    out->blocks = (uint32_t)enough;
    return true;
}
