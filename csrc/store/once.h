/* once.h: the rows in which ONCE keeps answers (cmd_once.c), as clients see them: not at all.
 *
 * Such a row's key is a prefix and the token's 16 bytes. Clients cannot name keys that begin so, and the store does not count
 * rows of this type among the keys, nor give them out when it is asked for some.
 */
#ifndef ND_ONCE_H
#define ND_ONCE_H
#include "base/database.h"

#define ND_TYPE_ANSWER 2 /* beside ND_TYPE_STRING */
#define ND_ONCE_OWNS_TEXT "ERR keys that begin with \\0once\\0 are the node's own"
#endif
