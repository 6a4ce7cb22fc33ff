/* vset.h: vector sets: members with a vector each, and attributes that queries filter by.
 *
 * A set is a collection of its own type. The value of a member has a head, its vector of length 1 in the form that the first VADD chose, and the
 * text of its attributes (docs/internals/formats/collections.md). All members have the same form, so any of them tells what the set is like. Stored bytes
 * follow from the command alone.
 */
#ifndef ND_COMMANDS_VSET_VSET_H
#define ND_COMMANDS_VSET_VSET_H
#include "commands/typed.h"

#define VSET_FLOATS 0 /* 4 bytes for each number */
#define VSET_BYTES 1  /* a byte, from -127 to 127 */
#define VSET_BITS 2   /* a bit: whether it is above 0; whole words of 64 */
#define VSET_DIMENSIONS_MAX 65536
#define VSET_PROJECTED_MAX (1u << 24) /* both dimensions of a projection, one times the other: 20 ms */
#define VSET_LINKS 16                 /* M where nobody names it */
#define VSET_LINKS_MIN 4
#define VSET_LINKS_MAX 4096

typedef struct vset_form {
    uint8_t kind, spare;
    uint16_t links;     /* the M of VADD, which only VINFO tells */
    uint32_t dimension; /* of the vectors that are kept */
    uint32_t given;     /* of those that clients send, where they are projected; else 0 */
} vset_form;

typedef struct vset_head {
    vset_form form;
    float length; /* of the vector as it came */
    float range;  /* of VSET_BYTES: what 127 stands for */
    float size;   /* length of the numbers as they are kept */
} vset_head;

typedef struct vset_member {
    vset_head head;
    const uint8_t *numbers;
    nd_arg attributes; /* empty: none */
} vset_member;

/* A vector that others are compared with. */
typedef struct vset_target {
    vset_form form;
    float *v; /* of length 1, but for zeros */
    uint8_t *bits;
} vset_target;

#define ERR_VECTOR "ERR invalid vector specification"
/* FP32 and a blob, or VALUES, their number and they, to be freed; *i gets behind them. NULL: the command was answered. */
float *vset_arg_vector(nd_cmd *c, uint32_t *i, uint32_t *n);
/* The member that a VADD, VREM or VSETATTR names; NULL for other commands, or if its arguments have no place for one. */
const nd_arg *vset_written_member(const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
/* The set of argv[1]; *form is that of its members, if there are any. */
void vset_open(nd_cmd *c, nd_coll *h, vset_form *form);
uint64_t vset_bytes(const vset_form *form); /* of a member's numbers */
vset_member vset_read(const nd_arg *value);
/* Whether bytes from elsewhere are a member's value of this form. */
bool vset_is_value(const nd_arg *value, const vset_form *form);
/* The value of a member with this vector, to be freed. */
nd_arg vset_write(const vset_form *form, const float *v, const nd_arg *attributes);
/* The number at i, of a vector of length 1. */
float vset_number(const vset_member *m, uint32_t i);
/* A vector of form->given numbers gets form->dimension: sums with signs that are the same for all vectors. */
void vset_project(const vset_form *form, const float *v, float *out);

/* v: of form->dimension numbers; it is taken over. */
vset_target vset_aim(const vset_form *form, float *v);
void vset_target_free(vset_target *t);
/* From 1, the same direction, to 0, the opposite one. */
double vset_likeness(const vset_target *t, const vset_member *m);
#endif
