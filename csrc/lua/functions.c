#define _GNU_SOURCE 1 /* memrchr */
/* functions.c: see functions.h: the functions that FCALL finds. How a library registers them is in vm_library.c. */
#include "lua/functions.h"

#include <string.h>

#include "base/nd.h"

#define PLACES 1024

typedef struct library {
    uint32_t refs;
    uint32_t len;
    uint8_t text[];
} library;

typedef struct function {
    struct function *next;
    library *of;
    uint8_t sha[ND_SHA_BYTES]; /* hash of its script text, once it was compiled */
    bool known;
    uint32_t len;
    uint8_t name[];
} function;

struct nd_functions {
    function *v[PLACES];
    library *last; /* the last library added; its functions arrive consecutively */
};

nd_functions *nd_functions_new(void)
{
    nd_functions *f = calloc(1, sizeof *f);
    ND_ASSERT(f);
    return f;
}

static void library_unref(library *l)
{
    if (l && --l->refs == 0)
        free(l);
}

void nd_functions_free(nd_functions *f)
{
    for (uint32_t i = 0; f && i < PLACES; i++)
        while (f->v[i]) {
            function *next = f->v[i]->next;
            library_unref(f->v[i]->of);
            free(f->v[i]);
            f->v[i] = next;
        }
    if (f)
        library_unref(f->last);
    free(f);
}

static uint8_t ascii_lower(uint8_t c) { return c >= 'A' && c <= 'Z' ? (uint8_t)(c + 'a' - 'A') : c; }

static uint32_t name_bucket(const nd_arg *name)
{
    uint32_t h = 5381;
    for (uint32_t i = 0; i < name->len; i++)
        h = h * 33 + ascii_lower(name->ptr[i]);
    return h % PLACES;
}

static bool has_name(const function *f, const nd_arg *name)
{
    if (f->len != name->len)
        return false;
    for (uint32_t i = 0; i < name->len; i++)
        if (ascii_lower(f->name[i]) != ascii_lower(name->ptr[i]))
            return false;
    return true;
}

void nd_functions_add(nd_functions *f, const nd_arg *text, const nd_arg *name)
{
    if (!f->last || f->last->len != text->len || memcmp(f->last->text, text->ptr, text->len) != 0) {
        library_unref(f->last);
        f->last = malloc(sizeof *f->last + text->len);
        ND_ASSERT(f->last);
        f->last->refs = 1;
        f->last->len = text->len;
        memcpy(f->last->text, text->ptr, text->len);
    }
    function *one = calloc(1, sizeof *one + name->len);
    ND_ASSERT(one);
    one->of = f->last;
    one->of->refs++;
    one->len = name->len;
    memcpy(one->name, name->ptr, name->len);
    function **at = &f->v[name_bucket(name)];
    one->next = *at;
    *at = one;
}

nd_script *nd_functions_find(const nd_functions *f, nd_vm *vm, const nd_arg *name, const char **error)
{
    function *one = f->v[name_bucket(name)];
    while (one && !has_name(one, name))
        one = one->next;
    nd_script *s = one && one->known ? nd_vm_find_script_by_sha(vm, one->sha) : NULL;
    if (!one || s)
        return s;
    const nd_arg text = {malloc(one->of->len + one->len + 2), one->of->len + one->len + 2};
    uint8_t *p = (uint8_t *)text.ptr;
    ND_ASSERT(p);
    p[0] = p[1 + one->of->len] = 0;
    memcpy(p + 1, one->of->text, one->of->len);
    memcpy(p + 2 + one->of->len, one->name, one->len);
    s = nd_vm_compile(vm, &text, error);
    if (s) {
        memcpy(one->sha, s->sha, sizeof one->sha);
        one->known = true;
    }
    free(p);
    return s;
}

nd_arg nd_function_name(const nd_arg *text)
{
    const uint8_t *before = memrchr(text->ptr, 0, text->len);
    return (nd_arg){before + 1, (uint32_t)(text->ptr + text->len - before - 1)};
}
