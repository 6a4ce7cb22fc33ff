/* crc64.h: the checksum of Redis's dumps: CRC-64 with Jones's polynomial, reflected, from 0, without a final inversion. */
#ifndef ND_CRC64_H
#define ND_CRC64_H
#include "base/nd.h"

/* cffi:begin */
/* Extends the checksum of the preceding bytes. Start with 0. */
uint64_t nd_crc64(uint64_t crc, const uint8_t *p, uint64_t n);
/* cffi:end */
#endif
