/* slot.h: where a key lives: CRC-16 of the key, its hash tag or its family -> slot (16384) -> vShard (1024 runs of 16
 * slots).
 *
 * For keys outside families (family.h) the slots are Redis Cluster's, so that its clients compute the owner themselves.
 */
#ifndef ND_SLOT_H
#define ND_SLOT_H
#include "base/nd.h"

static_assert(ND_SLOTS == ND_VSHARDS * ND_SLOTS_PER_VSHARD, "a vShard is a whole number of slots");

uint16_t nd_crc16(const uint8_t *p, uint32_t len);

/* cffi:begin */
/* Returns the slot that Redis Cluster's clients compute. The part between the first '{' and the first '}' after it is
 * hashed alone, unless it is empty. A key is in the same slot in all databases (database.h). */
uint32_t nd_hash_slot(const uint8_t *key, uint32_t len);
/* Returns the slot that decides where the key is stored: that of its family's name if it has a family, otherwise its
 * hash slot. */
uint32_t nd_slot_of(const uint8_t *key, uint32_t len);
/* Whether the key has a family; one with a hash tag has none. The name points into the key or into the table. */
bool nd_key_family_of(const uint8_t *key, uint32_t len, nd_arg *name);
/* cffi:end */

static inline uint32_t nd_vshard_of_slot(uint32_t slot) { return slot / ND_SLOTS_PER_VSHARD; }

static inline uint32_t nd_vshard_of_key(const nd_arg *key) { return nd_vshard_of_slot(nd_slot_of(key->ptr, key->len)); }
#endif
