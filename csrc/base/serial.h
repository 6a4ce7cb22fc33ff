/* serial.h: counters and clocks of 32 bits, which wrap around. Pure.
 *
 * Two values can be compared only while they are less than 2^31 apart, so each caller says why both are recent. A counter
 * starts SERIAL_STEPS_LEFT below its limit, so that its wrap is routine, in tests too.
 */
#ifndef ND_SERIAL_H
#define ND_SERIAL_H
#include <stdint.h>

#define SERIAL_STEPS_LEFT 100

/* Returns how far `later` is ahead of `earlier`, which is negative if it is behind. */
static inline int32_t serial_distance(uint32_t later, uint32_t earlier) { return (int32_t)(later - earlier); }
#endif
