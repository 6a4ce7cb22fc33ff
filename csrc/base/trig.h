/* trig.h: trigonometric functions that give the same bits on every host. Pure.
 *
 * The last bit of the C library's results depends on its version and on the processor. These use only operations that
 * IEEE 754 defines exactly. They are several times slower, and their error is below 0.51 units in the last place.
 * Logged commands store their results, so those must never change.
 */
#ifndef ND_TRIG_H
#define ND_TRIG_H

/* cffi:begin */
double nd_sin(double x);  /* for |x| <= 3.9, a little more than pi */
double nd_cos(double x);  /* likewise */
double nd_asin(double x); /* for x >= 0; more than 1 counts as 1 */
/* cffi:end */
#endif
