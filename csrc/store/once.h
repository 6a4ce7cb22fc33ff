/* once.h: the hidden rows in which ONCE stores replies (cmd_once.c).
 *
 * Such a row's key is a reserved prefix and the token's 16 bytes. Clients cannot name these keys, and the store leaves
 * them out of key counts, scans and random picks.
 */
#ifndef ND_ONCE_H
#define ND_ONCE_H
#include "base/database.h"

#define ND_TYPE_ANSWER 2 /* beside ND_TYPE_STRING */
#define ND_ONCE_OWNS_TEXT "ERR keys that begin with \\0once\\0 are the node's own"
#endif
