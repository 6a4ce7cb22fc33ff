/* due.c: see due.h. A segment's children are a list from due.child through due.next; due.prev is the sibling before, or of the first
 * child its parent. No child is due before its parent. */
#include "store/due.h"

static void add_child(nd_seg *parent, nd_seg *seg)
{
    seg->due.prev = parent;
    seg->due.next = parent->due.child;
    if (seg->due.next)
        seg->due.next->due.prev = seg;
    parent->due.child = seg;
}

/* Merges two heaps; either may be empty. */
static nd_seg *merge_heaps(nd_seg *a, nd_seg *b)
{
    if (!a || !b)
        return a ? a : b;
    nd_seg *first = a->due.ms <= b->due.ms ? a : b;
    add_child(first, first == a ? b : a);
    first->due.next = first->due.prev = NULL;
    return first;
}

/* Merges the siblings from `seg` on into one heap: in pairs, and then the pairs from last to first. */
static nd_seg *merge_siblings(nd_seg *seg)
{
    nd_seg *pairs = NULL, *all = NULL;
    while (seg) {
        nd_seg *other = seg->due.next, *rest = other ? other->due.next : NULL;
        seg->due.next = seg->due.prev = NULL;
        if (other)
            other->due.next = other->due.prev = NULL;
        seg = merge_heaps(seg, other);
        seg->due.next = pairs;
        pairs = seg;
        seg = rest;
    }
    while (pairs) {
        nd_seg *rest = pairs->due.next;
        pairs->due.next = NULL;
        all = merge_heaps(all, pairs);
        pairs = rest;
    }
    return all;
}

/* Detaches the segment's subtree from its parent. */
static void detach_subtree(nd_seg *seg)
{
    if (seg->due.prev->due.child == seg)
        seg->due.prev->due.child = seg->due.next;
    else
        seg->due.prev->due.next = seg->due.next;
    if (seg->due.next)
        seg->due.next->due.prev = seg->due.prev;
    seg->due.next = seg->due.prev = NULL;
}

void nd_expiry_heap_schedule(nd_seg **heap, nd_seg *seg, int64_t at_ms)
{
    if (at_ms >= seg->due.ms)
        return;
    bool is_in = seg->due.ms != ND_DUE_NEVER;
    seg->due.ms = at_ms;
    if (*heap == seg)
        return;
    if (is_in)
        detach_subtree(seg);
    *heap = merge_heaps(*heap, seg);
}

void nd_expiry_heap_remove(nd_seg **heap, nd_seg *seg)
{
    if (seg->due.ms == ND_DUE_NEVER)
        return;
    nd_seg *below = merge_siblings(seg->due.child);
    if (*heap == seg) {
        *heap = below;
    } else {
        detach_subtree(seg);
        *heap = merge_heaps(*heap, below);
    }
    seg->due.child = NULL;
    seg->due.ms = ND_DUE_NEVER;
}

void nd_expiry_heap_split_segment(nd_seg *seg, nd_seg *half)
{
    half->due = (nd_due){.ms = seg->due.ms, .vshard = seg->due.vshard, .life = seg->due.life};
    if (half->due.ms != ND_DUE_NEVER)
        add_child(seg, half);
}
