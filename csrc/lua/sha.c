/* sha.c: SHA-1, which names scripts (vm.h). */
#define OPENSSL_SUPPRESS_DEPRECATED /* SHA1() looks its algorithm up by name each time, which takes longer than a short text */
#include <openssl/sha.h>

#include "lua/vm.h"

void nd_sha1(const void *text, size_t len, uint8_t sha[ND_SHA_BYTES])
{
    SHA_CTX c;
    SHA1_Init(&c);
    SHA1_Update(&c, text, len);
    SHA1_Final(sha, &c);
}

void nd_sha_text(const uint8_t sha[ND_SHA_BYTES], char text[ND_SHA_HEX])
{
    static const char digits[] = "0123456789abcdef";
    for (int i = 0; i < ND_SHA_BYTES; i++) {
        text[2 * i] = digits[sha[i] >> 4];
        text[2 * i + 1] = digits[sha[i] & 15];
    }
    text[ND_SHA_HEX - 1] = 0;
}

bool nd_sha_parse(const nd_arg *text, uint8_t sha[ND_SHA_BYTES])
{
    if (text->len != ND_SHA_HEX - 1)
        return false;
    for (uint32_t i = 0; i < text->len; i++) {
        uint8_t c = text->ptr[i] | 32, digit = c >= 'a' ? (uint8_t)(c - 'a' + 10) : (uint8_t)(c - '0');
        if (digit > 15 || text->ptr[i] < '0')
            return false;
        sha[i / 2] = (uint8_t)(i % 2 ? sha[i / 2] | digit : digit << 4);
    }
    return true;
}
