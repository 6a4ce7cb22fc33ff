/* verbs.c: see verbs.h. */
#include "net/verbs.h"

#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <infiniband/verbs.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/random.h>

#define DEPTH_PER_SLOT 4 /* a slot can be written again before its last completion was taken */
#define ACK_TIMEOUT 15   /* 4.096 us << 15 = 134 ms; with the retries, a dead peer is noticed after a second */
#define RETRIES 6        /* 7 means forever to soft-RoCE */
#define RNR_RETRIES 6    /* here 7 means forever on all devices */
#define RNR_TIMER 24     /* 41 ms */
#define HOP_LIMIT 64
#define SEQUENCE_MASK 0xffffff

struct nd_verbs_pair {
    struct ibv_context *context;
    struct ibv_pd *domain;
    struct ibv_comp_channel *channel;
    struct ibv_cq *completions;
    struct ibv_qp *pair;
    struct ibv_mr *region;
    uint8_t *window;
    uint32_t slots, slot_bytes;
    nd_verbs_gid at;
    nd_verbs_address own, peer;
};

static int last_error(void) { return errno ? -errno : -EIO; }

/* ---- devices ---- */

static uint32_t list_port_gids(struct ibv_context *context, uint32_t port, nd_verbs_gid *out, uint32_t max)
{
    struct ibv_port_attr state;
    if (ibv_query_port(context, (uint8_t)port, &state) || state.state != IBV_PORT_ACTIVE)
        return 0;
    uint32_t count = 0;
    for (uint32_t index = 0; index < (uint32_t)state.gid_tbl_len && count < max; index++) {
        struct ibv_gid_entry entry;
        if (ibv_query_gid_ex(context, port, index, &entry, 0))
            continue;
        nd_verbs_gid *row = &out[count++];
        *row = (nd_verbs_gid){.port = port, .index = index};
        row->version = entry.gid_type == IBV_GID_TYPE_ROCE_V2 ? 2 : entry.gid_type == IBV_GID_TYPE_ROCE_V1 ? 1 : 0;
        snprintf(row->device, sizeof row->device, "%s", ibv_get_device_name(context->device));
        memcpy(row->gid, entry.gid.raw, sizeof row->gid);
    }
    return count;
}

static struct ibv_device **device_list(void)
{
    /* Workers start sidecars. Without this, a fork on an older kernel could move registered pages. */
    ibv_fork_init();
    return ibv_get_device_list(NULL);
}

int nd_verbs_gids(nd_verbs_gid *out, uint32_t max)
{
    struct ibv_device **devices = device_list();
    if (!devices)
        return errno == ENOSYS ? 0 : last_error();
    uint32_t count = 0;
    int rc = 0;
    for (struct ibv_device **device = devices; *device; device++) {
        if ((*device)->transport_type != IBV_TRANSPORT_IB)
            continue; /* iWARP has no writes with immediate data */
        struct ibv_context *context = ibv_open_device(*device);
        if (!context) {
            rc = last_error();
            continue;
        }
        struct ibv_device_attr about;
        const uint32_t ports = ibv_query_device(context, &about) ? 0 : about.phys_port_cnt;
        for (uint32_t port = 1; port <= ports; port++)
            count += list_port_gids(context, port, out + count, max - count);
        ibv_close_device(context);
    }
    ibv_free_device_list(devices);
    return count ? (int)count : rc;
}

static int open_device(nd_verbs_pair *p)
{
    struct ibv_device **devices = device_list();
    if (!devices)
        return last_error();
    struct ibv_device **device = devices;
    while (*device && strcmp(ibv_get_device_name(*device), p->at.device))
        device++;
    p->context = *device ? ibv_open_device(*device) : NULL;
    const int rc = p->context ? 0 : *device ? last_error() : -ENODEV;
    ibv_free_device_list(devices);
    return rc;
}

/* ---- opening and closing ---- */

static size_t window_bytes(const nd_verbs_pair *p) { return (size_t)p->slots * p->slot_bytes; }

static int register_window(nd_verbs_pair *p, int receives)
{
    void *window = mmap(NULL, window_bytes(p), PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (window == MAP_FAILED)
        return last_error();
    p->window = window;
    if (!(p->domain = ibv_alloc_pd(p->context)))
        return last_error();
    const unsigned access = IBV_ACCESS_LOCAL_WRITE | (receives ? IBV_ACCESS_REMOTE_WRITE : 0);
    p->region = ibv_reg_mr(p->domain, window, window_bytes(p), access);
    return p->region ? 0 : last_error();
}

static int create_queues(nd_verbs_pair *p, int receives)
{
    const uint32_t depth = DEPTH_PER_SLOT * p->slots;
    if (!(p->channel = ibv_create_comp_channel(p->context)) || fcntl(p->channel->fd, F_SETFL, O_NONBLOCK) < 0)
        return last_error();
    if (!(p->completions = ibv_create_cq(p->context, 2 * (int)depth, NULL, p->channel, 0)))
        return last_error();
    struct ibv_qp_init_attr shape = {
        .send_cq = p->completions,
        .recv_cq = p->completions,
        .cap = {.max_send_wr = depth, .max_recv_wr = depth, .max_send_sge = 1, .max_recv_sge = 1},
        .qp_type = IBV_QPT_RC,
    };
    if (!(p->pair = ibv_create_qp(p->domain, &shape)))
        return last_error();
    struct ibv_qp_attr init = {
        .qp_state = IBV_QPS_INIT,
        .port_num = (uint8_t)p->at.port,
        .qp_access_flags = receives ? IBV_ACCESS_REMOTE_WRITE : 0,
    };
    const int rc = ibv_modify_qp(p->pair, &init, IBV_QP_STATE | IBV_QP_PKEY_INDEX | IBV_QP_PORT | IBV_QP_ACCESS_FLAGS);
    return rc ? -rc : -ibv_req_notify_cq(p->completions, 0);
}

/* A write with immediate data consumes a receive request, but none of its memory. */
static int post_receive(nd_verbs_pair *p)
{
    struct ibv_recv_wr request = {0}, *bad;
    return -ibv_post_recv(p->pair, &request, &bad);
}

static int fill_local_address(nd_verbs_pair *p)
{
    struct ibv_port_attr port;
    const int rc = ibv_query_port(p->context, (uint8_t)p->at.port, &port);
    if (rc)
        return -rc;
    uint32_t sequence;
    if (getrandom(&sequence, sizeof sequence, 0) != sizeof sequence)
        return last_error();
    p->own = (nd_verbs_address){.lid = port.lid,
                                .mtu = port.active_mtu,
                                .pair = p->pair->qp_num,
                                .sequence = sequence & SEQUENCE_MASK,
                                .window = (uintptr_t)p->window,
                                .key = p->region->rkey};
    memcpy(p->own.gid, p->at.gid, sizeof p->own.gid);
    return 0;
}

int nd_verbs_open(const nd_verbs_gid *at, uint32_t slots, uint32_t slot_bytes, int receives, nd_verbs_pair **out,
                  nd_verbs_address *address)
{
    nd_verbs_pair *p = malloc(sizeof *p);
    if (!p)
        return -ENOMEM;
    *p = (nd_verbs_pair){.slots = slots, .slot_bytes = slot_bytes, .at = *at};
    int rc = open_device(p);
    if (rc == 0)
        rc = register_window(p, receives);
    if (rc == 0)
        rc = create_queues(p, receives);
    for (uint32_t i = 0; rc == 0 && receives && i < DEPTH_PER_SLOT * slots; i++)
        rc = post_receive(p);
    if (rc == 0)
        rc = fill_local_address(p);
    if (rc < 0) {
        nd_verbs_close(p);
        return rc;
    }
    *address = p->own;
    *out = p;
    return 0;
}

int nd_verbs_connect(nd_verbs_pair *p, const nd_verbs_address *peer)
{
    struct ibv_qp_attr receiving = {
        .qp_state = IBV_QPS_RTR,
        .path_mtu = peer->mtu < p->own.mtu ? peer->mtu : p->own.mtu,
        .dest_qp_num = peer->pair,
        .rq_psn = peer->sequence,
        .min_rnr_timer = RNR_TIMER,
        .ah_attr = {.grh = {.sgid_index = (uint8_t)p->at.index, .hop_limit = HOP_LIMIT},
                    .dlid = (uint16_t)peer->lid,
                    .is_global = 1,
                    .port_num = (uint8_t)p->at.port},
    };
    memcpy(receiving.ah_attr.grh.dgid.raw, peer->gid, sizeof peer->gid);
    const int rc = ibv_modify_qp(p->pair, &receiving,
                                 IBV_QP_STATE | IBV_QP_AV | IBV_QP_PATH_MTU | IBV_QP_DEST_QPN | IBV_QP_RQ_PSN |
                                     IBV_QP_MAX_DEST_RD_ATOMIC | IBV_QP_MIN_RNR_TIMER);
    if (rc)
        return -rc;
    p->peer = *peer;
    struct ibv_qp_attr sending = {.qp_state = IBV_QPS_RTS,
                                  .timeout = ACK_TIMEOUT,
                                  .retry_cnt = RETRIES,
                                  .rnr_retry = RNR_RETRIES,
                                  .sq_psn = p->own.sequence};
    return -ibv_modify_qp(p->pair, &sending,
                          IBV_QP_STATE | IBV_QP_TIMEOUT | IBV_QP_RETRY_CNT | IBV_QP_RNR_RETRY | IBV_QP_SQ_PSN |
                              IBV_QP_MAX_QP_RD_ATOMIC);
}

int nd_verbs_stop(nd_verbs_pair *p)
{
    struct ibv_qp_attr failed = {.qp_state = IBV_QPS_ERR};
    return -ibv_modify_qp(p->pair, &failed, IBV_QP_STATE);
}

/* Destroys the queue pair and the memory region before the window, so that the device never writes into unmapped
 * memory. */
void nd_verbs_close(nd_verbs_pair *p)
{
    if (p->pair)
        ibv_destroy_qp(p->pair);
    if (p->completions)
        ibv_destroy_cq(p->completions);
    if (p->channel)
        ibv_destroy_comp_channel(p->channel);
    if (p->region)
        ibv_dereg_mr(p->region);
    if (p->domain)
        ibv_dealloc_pd(p->domain);
    if (p->context)
        ibv_close_device(p->context);
    if (p->window)
        munmap(p->window, window_bytes(p));
    free(p);
}

/* ---- writes and completions ---- */

uint8_t *nd_verbs_window(nd_verbs_pair *p) { return p->window; }

int nd_verbs_fd(const nd_verbs_pair *p) { return p->channel->fd; }

int nd_verbs_write(nd_verbs_pair *p, uint32_t slot, uint32_t bytes)
{
    if (slot >= p->slots || bytes == 0 || bytes > p->slot_bytes)
        return -EINVAL;
    const uint64_t offset = (uint64_t)slot * p->slot_bytes;
    struct ibv_sge source = {(uintptr_t)p->window + offset, bytes, p->region->lkey};
    struct ibv_send_wr *bad;
    struct ibv_send_wr request = {
        .wr_id = (uint64_t)bytes << 32 | slot,
        .sg_list = &source,
        .num_sge = 1,
        .opcode = IBV_WR_RDMA_WRITE_WITH_IMM,
        .send_flags = IBV_SEND_SIGNALED,
        .imm_data = htonl(slot),
        .wr.rdma = {p->peer.window + offset, p->peer.key},
    };
    return -abs(ibv_post_send(p->pair, &request, &bad));
}

/* Acknowledges the channel's events and asks for the next one. This precedes the polling: a completion that comes in between
 * is then polled or announced, and never missed. */
static int rearm_notifications(nd_verbs_pair *p)
{
    struct ibv_cq *queue;
    void *context;
    while (ibv_get_cq_event(p->channel, &queue, &context) == 0)
        ibv_ack_cq_events(queue, 1);
    return errno == EAGAIN || errno == EINTR ? -ibv_req_notify_cq(p->completions, 0) : last_error();
}

int nd_verbs_poll(nd_verbs_pair *p, nd_verbs_completion *out, uint32_t max)
{
    int rc = rearm_notifications(p);
    uint32_t count = 0;
    while (rc == 0 && count < max) {
        struct ibv_wc done;
        const int found = ibv_poll_cq(p->completions, 1, &done);
        if (found <= 0)
            return found < 0 ? -EIO : (int)count;
        if (done.status != IBV_WC_SUCCESS) {
            out[count++] = (nd_verbs_completion){.error = ibv_wc_status_str(done.status)};
        } else if (done.opcode & IBV_WC_RECV) {
            out[count++] = (nd_verbs_completion){NULL, 1, ntohl(done.imm_data), done.byte_len};
            rc = post_receive(p);
        } else {
            out[count++] = (nd_verbs_completion){NULL, 0, (uint32_t)done.wr_id, (uint32_t)(done.wr_id >> 32)};
        }
    }
    return rc < 0 ? rc : (int)count;
}
