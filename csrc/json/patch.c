/* patch.c: see patch.h. */
#include "json/patch.h"

static json_names index_member_names(const uint8_t *object)
{
    json_names all;
    json_names_init(&all, json_count_children(object));
    const uint8_t *end = object + json_size(object);
    for (const uint8_t *p = object + JSON_HEAD; p < end; p += json_size(p)) {
        json_names_add(&all, p);
        p += json_size(p);
    }
    return all;
}

/* A target that is no object counts as an empty one. */
void json_merge(const uint8_t *target, const uint8_t *patch, json_bytes *out)
{
    static const uint8_t empty[JSON_HEAD] = {JSON_OBJECT};
    if (*patch != JSON_OBJECT) {
        json_add_raw_bytes(out, patch, json_size(patch));
        return;
    }
    if (!target || *target != JSON_OBJECT)
        target = empty;
    json_names ours = index_member_names(target), theirs = index_member_names(patch);
    size_t begun = json_begin_container(out, JSON_OBJECT);
    for (uint32_t i = 0; i < ours.n; i++) {
        const uint8_t *name = ours.name[i], *value = name + json_size(name), *other = json_names_find(&theirs, name);
        other = other ? other + json_size(other) : NULL;
        if (other && *other == JSON_NULL)
            continue;
        json_add_raw_bytes(out, name, json_size(name));
        if (other)
            json_merge(value, other, out);
        else
            json_add_raw_bytes(out, value, json_size(value));
    }
    for (uint32_t i = 0; i < theirs.n; i++) {
        const uint8_t *name = theirs.name[i], *value = name + json_size(name);
        if (*value == JSON_NULL || json_names_find(&ours, name))
            continue;
        json_add_raw_bytes(out, name, json_size(name));
        json_merge(NULL, value, out);
    }
    json_end_container(out, begun);
    json_names_free(&ours);
    json_names_free(&theirs);
}
