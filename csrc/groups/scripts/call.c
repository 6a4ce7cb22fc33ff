/* call.c: see call.h. */
#include "groups/scripts/call.h"

#include "engine/entry.h"
#include "groups/scripts/interpreter.h"

#include <string.h>

script_call *call_copy(const script_call *call)
{
    size_t n = sizeof *call + call->argc * sizeof *call->argv + call->lists.len;
    for (uint32_t i = 0; i < call->argc; i++)
        n += call->argv[i].len;
    script_call *own = malloc(n);
    ND_ASSERT(own);
    *own = *call;
    nd_arg *argv = (nd_arg *)(own + 1);
    uint8_t *p = (uint8_t *)(argv + call->argc);
    for (uint32_t i = 0; i < call->argc; i++) {
        argv[i] = (nd_arg){p, call->argv[i].len};
        if (argv[i].len)
            memcpy(p, call->argv[i].ptr, argv[i].len);
        p += argv[i].len;
    }
    own->argv = argv;
    own->lists.ptr = p;
    if (call->lists.len)
        memcpy(p, call->lists.ptr, call->lists.len);
    nd_script_ref(own->script);
    if (own->user)
        nd_acl_user_ref(own->user);
    return own;
}

void call_release_references(script_call *call)
{
    nd_script_unref(call->script);
    if (call->user)
        nd_acl_user_free(call->user);
}

void call_free(script_call *call)
{
    call_release_references(call);
    free(call);
}

uint32_t call_encode(nd_engine *e, const script_call *call, uint8_t head[CALL_HEAD_BYTES], const nd_arg **argv)
{
    script_state *s = e->script;
    const uint32_t argc = CALL_FIXED + call->argc + (call->lists.len != 0);
    if (argc > s->argv_cap) {
        s->argv = realloc(s->argv, argc * sizeof *s->argv);
        ND_ASSERT(s->argv);
        s->argv_cap = argc;
    }
    const uint8_t flags = call->flags | (call->lists.len ? CALL_LISTS : 0);
    call_header_put(
        head, &(call_header){.keys_n = call->keys_n, .db = call->db, .flags = flags, .is_tracked = call->is_tracked});
    s->argv[0] = command_name_arg(e->call_row);
    s->argv[1] = (nd_arg){head, CALL_HEAD_BYTES};
    s->argv[2] = call->user ? call->user->form : (nd_arg){(const uint8_t *)"", 0};
    s->argv[3] = call->script ? call->script->text : (nd_arg){(const uint8_t *)"", 0};
    if (call->argc)
        memcpy(s->argv + CALL_FIXED, call->argv, call->argc * sizeof *s->argv);
    if (call->lists.len)
        s->argv[argc - 1] = call->lists;
    *argv = s->argv;
    return argc;
}

const char *call_decode(nd_engine *e, const nd_arg *argv, uint32_t argc, script_call *call)
{
    const char *error = NULL;
    nd_vm *vm = script_vm(e);
    nd_script *script = vm ? nd_vm_compile(vm, &argv[3], &error) : NULL;
    if (!script)
        return vm ? error : ND_NO_VM_TEXT;
    nd_acl_user *user = argv[2].len ? nd_acl_user_new(argv[2].ptr, argv[2].len) : NULL;
    if (argv[2].len && !user)
        return "ERR the script's user has rules from another version: retry when all nodes run the same version";
    const call_header header = call_header_of(argv);
    *call = (script_call){.script = nd_script_ref(script),
                          .user = user,
                          .db = header.db,
                          .flags = header.flags & ~CALL_LISTS,
                          .is_tracked = header.is_tracked != 0,
                          .keys_n = header.keys_n,
                          .argc = argc - CALL_FIXED - call_extra_arguments(&header),
                          .argv = argv + CALL_FIXED};
    if (header.flags & CALL_LISTS)
        call->lists = call->argv[call->argc];
    return NULL;
}
