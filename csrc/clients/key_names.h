/* key_names.h: which key names a user may see.
 *
 * As in Redis, names are public. The exception is those that begin with "sql:table:" or "sql:index:", in which SQL spells
 * the values of rows. The rule does not depend on the catalog, which reaches a worker later than a new table's keys may.
 * A NULL user sees everything.
 */
#ifndef ND_KEY_NAMES_H
#define ND_KEY_NAMES_H
#include "clients/acl.h"

bool key_name_is_visible(const nd_acl_user *u, const nd_arg *name);
/* Removes the names that the user may not see from *len bytes of RESP bulk strings, and returns their number. */
uint64_t key_names_filter(const nd_acl_user *u, uint8_t *names, uint64_t *len);
/* Returns the key that a keyspace notification or a geofence crossing is about; empty for other messages. */
nd_arg key_name_in_event(const nd_arg *channel, const nd_arg *message);
#endif
