/* trig.c: see trig.h. It sums Taylor series, whose leading terms have twice the precision of a double. */
#include "base/trig.h"

#include <math.h>

#include "base/nd.h"

#ifdef __FAST_MATH__
#error "replicas must compute the same bits: build without -ffast-math and -Ofast"
#endif

#define LAST_POWER 20     /* enough for |x| <= pi / 4 */
#define LAST_WIDE_POWER 7 /* the rounding errors of later terms do not reach the result */

typedef struct wide { /* the number high + low, where high is that sum rounded to a double */
    double high, low;
} wide;

static const wide half_pi = {0x1.921fb54442d18p0, 0x1.1a62633145c07p-54};

static wide exact_sum(double a, double b)
{
    const double sum = a + b, from_b = sum - a;
    return (wide){sum, (a - (sum - from_b)) + (b - from_b)};
}

static double leading_26_bits(double x)
{
    const double scaled = x * (0x1p27 + 1);
    return scaled - (scaled - x);
}

static wide exact_product(double a, double b)
{
    const double a1 = leading_26_bits(a), a2 = a - a1, b1 = leading_26_bits(b), b2 = b - b1, product = a * b;
    return (wide){product, a1 * b1 - product + a1 * b2 + a2 * b1 + a2 * b2};
}

static wide subtract(wide a, wide b)
{
    const wide rough = exact_sum(a.high, -b.high);
    return exact_sum(rough.high, rough.low + (a.low - b.low));
}

static wide multiply(wide a, wide b)
{
    const wide rough = exact_product(a.high, b.high);
    return exact_sum(rough.high, rough.low + (a.high * b.low + a.low * b.high));
}

static wide divide(wide a, double b)
{
    const double rough = a.high / b;
    return exact_sum(rough, subtract(a, exact_product(rough, b)).high / b);
}

/* Returns the sine or cosine of |x| <= pi / 4. */
static wide taylor_series(wide x, bool is_sine)
{
    const wide square = multiply(x, x), one = {1, 0};
    wide sum = one;
    int power = LAST_POWER + is_sine;
    for (; power > LAST_WIDE_POWER; power -= 2)
        sum.high = 1 - square.high / (power * (power - 1)) * sum.high;
    for (; power > 1; power -= 2)
        sum = subtract(one, multiply(divide(square, power * (power - 1)), sum));
    return is_sine ? multiply(x, sum) : sum;
}

/* Returns sin(x + shift * pi / 2). */
static double shifted_sine(double x, int shift)
{
    ND_ASSERT(fabs(x) <= 3.9);
    const int quarters = (int)floor(x / half_pi.high + 0.5), quadrant = (quarters + shift + 4) % 4;
    const wide rest = subtract((wide){x, 0}, (wide){quarters * half_pi.high, quarters * half_pi.low});
    const double v = taylor_series(rest, quadrant % 2 == 0).high;
    return quadrant < 2 ? v : -v;
}

double nd_sin(double x) { return shifted_sine(x, 0); }

double nd_cos(double x) { return shifted_sine(x, 1); }

/* For 0 <= x <= 1/2. One step of Newton's method doubles the digits of the series. */
static wide small_arcsine(wide x)
{
    const double square = x.high * x.high;
    double rough = 0, term = x.high;
    for (int power = 1; term > x.high * 0x1p-40; power += 2) {
        rough += term / power;
        term *= square * power / (power + 1);
    }
    return exact_sum(rough, subtract(x, taylor_series((wide){rough, 0}, true)).high / sqrt(1 - square));
}

double nd_asin(double x)
{
    if (x <= 0.5)
        return small_arcsine((wide){x, 0}).high;
    if (x >= 1)
        return half_pi.high;
    /* asin(x) = pi / 2 - 2 asin(sqrt((1 - x) / 2)) */
    const double square = (1 - x) / 2, root = sqrt(square);
    const double correction = subtract((wide){square, 0}, exact_product(root, root)).high / (2 * root);
    const wide angle = small_arcsine(exact_sum(root, correction));
    return subtract(half_pi, (wide){2 * angle.high, 2 * angle.low}).high;
}
