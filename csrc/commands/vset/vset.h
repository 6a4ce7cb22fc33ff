/* vset.h: vector sets: members with a vector each, and attributes that queries filter by.
 *
 * A set is a collection of its own type. The value of a member has a head, its vector of length 1 in the form that the
 * first VADD chose, and the text of its attributes (docs/internals/formats/collections.md). All members have the same
 * form, so any of them describes the set. Stored bytes follow from the command alone.
 */
#ifndef ND_COMMANDS_VSET_VSET_H
#define ND_COMMANDS_VSET_VSET_H
#include "commands/typed.h"

#define VSET_FLOATS 0 /* 4 bytes for each number */
#define VSET_BYTES 1  /* one byte per component, from -127 to 127 */
#define VSET_BITS 2   /* one bit per component, set if it is positive; padded to 64 bits */
#define VSET_DIMENSIONS_MAX 65536
#define VSET_PROJECTED_MAX (1u << 24) /* limit on the product of a projection's dimensions: 20 ms of work */
#define VSET_LINKS 16                 /* default M */
#define VSET_LINKS_MIN 4
#define VSET_LINKS_MAX 4096

typedef struct vset_form {
    uint8_t kind, spare;
    uint16_t links;     /* the M of VADD, which only VINFO reports */
    uint32_t dimension; /* dimension of the stored vectors */
    uint32_t given;     /* dimension that clients send, if the set projects; else 0 */
} vset_form;

typedef struct vset_head {
    vset_form form;
    float length; /* norm of the original vector */
    float range;  /* for VSET_BYTES: the value that 127 represents */
    float size;   /* norm of the stored components */
} vset_head;

typedef struct vset_member {
    vset_head head;
    const uint8_t *numbers;
    nd_arg attributes; /* empty if the member has none */
} vset_member;

/* A vector that others are compared with. */
typedef struct vset_target {
    vset_form form;
    float *v; /* normalized, unless it is all zeros */
    uint8_t *bits;
} vset_target;

#define ERR_VECTOR "ERR invalid vector specification"
/* Parses FP32 blob or VALUES n number…, and advances *i. The caller frees the vector. Returns NULL after an error. */
float *vset_arg_vector(nd_cmd *c, uint32_t *i, uint32_t *n);
/* Returns the member that a VADD, VREM or VSETATTR names; NULL for other commands, or if its arguments have no place
 * for one. */
const nd_arg *vset_member_arg_of_write(const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
/* Opens the vector set at key argv[1]. Sets *form to its members' format, unless it is empty. */
void vset_open(nd_cmd *c, nd_coll *h, vset_form *form);
uint64_t vset_bytes_per_vector(const vset_form *form); /* size of a member's stored vector */
vset_member vset_decode_member(const nd_arg *value);
/* Whether untrusted bytes are a valid member value of this format. */
bool vset_is_valid_value(const nd_arg *value, const vset_form *form);
/* Encodes a vector and its attributes as a member's value, which the caller frees. */
nd_arg vset_encode_member(const vset_form *form, const float *v, const nd_arg *attributes);
/* Returns component i of the member's normalized vector. */
float vset_component(const vset_member *m, uint32_t i);
/* Projects a vector from form->given to form->dimension components, with a fixed matrix of signs. */
void vset_project(const vset_form *form, const float *v, float *out);

/* Creates a search target. It takes ownership of v, which has form->dimension components. */
vset_target vset_make_search_target(const vset_form *form, float *v);
void vset_target_free(vset_target *t);
/* Returns the similarity, from 1 for the same direction to 0 for the opposite. */
double vset_similarity(const vset_target *t, const vset_member *m);
#endif
