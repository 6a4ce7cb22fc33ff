/* crc64.c: see crc64.h. Eight bytes a step, by eight tables that are made at the first call. */
#include "base/crc64.h"

#include <pthread.h>
#include <string.h>

#define POLYNOMIAL 0x95ac9329ac4bc9b5u

static uint64_t table[8][256];
static pthread_once_t made = PTHREAD_ONCE_INIT;

static void build_tables(void)
{
    for (uint32_t i = 0; i < 256; i++) {
        uint64_t crc = i;
        for (int bit = 0; bit < 8; bit++)
            crc = crc >> 1 ^ (crc & 1 ? POLYNOMIAL : 0);
        table[0][i] = crc;
    }
    for (uint32_t i = 0; i < 256; i++)
        for (int k = 1; k < 8; k++)
            table[k][i] = table[0][table[k - 1][i] & 255] ^ table[k - 1][i] >> 8;
}

uint64_t nd_crc64(uint64_t crc, const uint8_t *p, uint64_t n)
{
    pthread_once(&made, build_tables);
    for (; n >= 8; p += 8, n -= 8) {
        uint64_t word;
        memcpy(&word, p, 8);
        crc ^= word;
        crc = table[7][crc & 255] ^ table[6][crc >> 8 & 255] ^ table[5][crc >> 16 & 255] ^ table[4][crc >> 24 & 255] ^
              table[3][crc >> 32 & 255] ^ table[2][crc >> 40 & 255] ^ table[1][crc >> 48 & 255] ^ table[0][crc >> 56];
    }
    for (; n > 0; p++, n--)
        crc = table[0][(crc ^ *p) & 255] ^ crc >> 8;
    return crc;
}
