/* functions.h: libraries of functions: what FUNCTION LOAD takes, and how FCALL finds a function.
 *
 * The text of a library runs once, in an interpreter with little more than redis.register_function, and says which functions there
 * are. Each of them is a script of its own (vm.h) whose image has all that its library made. Its text is a 0 byte, the library's
 * text, a 0 byte and the function's name, so that other workers and nodes can run it.
 */
#ifndef ND_FUNCTIONS_H
#define ND_FUNCTIONS_H
#include "lua/vm.h"

/* Runs a library's text. *found lists the functions that it registers, each as u32 flags (ND_SCRIPT_*), u32 length,
 * name, u32 length (UINT32_MAX if absent), description. Returns NULL or an error. Both results are valid until the next
 * call. */
const char *nd_library_inspect(nd_vm *vm, const nd_arg *text, nd_arg *found);

typedef struct nd_functions nd_functions; /* the functions of all libraries, by case-insensitive name */
nd_functions *nd_functions_new(void);
void nd_functions_free(nd_functions *f);
void nd_functions_add(nd_functions *f, const nd_arg *library, const nd_arg *name);
/* Finds a function, and compiles it on demand. Returns NULL if it is unknown, or with *error set if it does not
 * compile. */
nd_script *nd_functions_find(const nd_functions *f, nd_vm *vm, const nd_arg *name, const char **error);

static inline bool nd_script_text_is_function(const nd_arg *text) { return text->len && text->ptr[0] == 0; }
nd_arg nd_function_name(const nd_arg *text); /* extracts the name from a function's script text */
#endif
