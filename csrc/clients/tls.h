/* tls.h: TLS on client ports.
 *
 * An nd_tls is built from PEM files, immutable, and reference-counted by OpenSSL. Connections keep the one that they
 * began with, so replacing it (nd_engine_set_tls) closes only clients whose certificates are now revoked. If revocation
 * lists are given, each authority needs an unexpired one, or its clients are refused.
 *
 * TLS 1.2 and 1.3 are offered, without tickets, resumption or renegotiation. Handshakes are limited in duration, in
 * number and per turn, so that new clients do not delay connected ones. Loop thread only; nothing blocks. OpenSSL
 * uses write(), so the process must ignore SIGPIPE, as Python does.
 */
#ifndef ND_TLS_H
#define ND_TLS_H
#include <sys/types.h>

#include "engine/engine.h"

/* cffi:begin */
#define ND_TLS_CLIENTS_NO 0       /* clients need no certificate */
#define ND_TLS_CLIENTS_OPTIONAL 1 /* a certificate must be valid if there is one */
#define ND_TLS_CLIENTS_YES 2
#define ND_TLS_ERROR_BYTES 256
#define ND_LISTEN_TLS 2 /* with a port kind in nd_engine_listen: the port speaks TLS */

typedef struct nd_tls nd_tls;
/* Loads the certificate chain, its key, the CAs of client certificates and their revocation lists (or ""). On failure
 * returns NULL, and `error` names the file and the reason. */
nd_tls *nd_tls_new(const char *cert, const char *key, const char *ca, const char *crl, uint32_t clients, char *error);
void nd_tls_free(nd_tls *t);
int64_t nd_tls_not_after(const nd_tls *t);  /* the certificate's expiry, as a Unix time */
int64_t nd_tls_crl_expiry(const nd_tls *t); /* the earliest expiry of a revocation list, or 0 */
/* Sets the TLS ports' credentials (the engine takes its own reference) and the handshake limits. Returns the number of
 * connections closed because their certificates are now revoked. */
uint32_t nd_engine_set_tls(nd_engine *e, nd_tls *t, uint32_t handshake_ms, uint32_t handshakes_max);
void nd_engine_advertise_tls(nd_engine *e, uint32_t worker, uint32_t port); /* for MOVED on TLS connections */
/* cffi:end */

#define HANDSHAKES_PER_TURN 8

typedef struct tls_state { /* one per worker */
    struct ssl_ctx_st *ctx;
    uint32_t handshake_ms, handshakes_max;
    uint32_t open, left;        /* handshakes in progress; handshake steps left in this turn */
    uint32_t paused[LISTENERS]; /* by listener: its epoll data while it waits for a handshake to end, else 0 */
    uint32_t ports[64];
} tls_state;

struct conn;
/* Stops polling a listening socket until a handshake may begin. New clients wait in its backlog. */
void tls_pause_listener(nd_engine *e, uint32_t listener, uint32_t epoll_data);
bool tls_may_start_handshake(const nd_engine *e); /* whether another handshake may begin */
void tls_begin(nd_engine *e, struct conn *c);     /* sets up TLS on a new connection */
void tls_end(nd_engine *e, struct conn *c);       /* sends close_notify if that is possible now */
/* Advances the handshake. Returns 1 if it is done, 0 if not yet, or -1 if it failed. A failure is logged and counted,
 * and the caller closes the connection. */
int tls_handshake(nd_engine *e, struct conn *c);
bool tls_handshake_timed_out(nd_engine *e, const struct conn *c); /* whether its handshake has timed out */
/* These return as recv and send do. c->more is set if more input may be buffered. */
ssize_t tls_recv(struct conn *c, uint8_t *p, size_t n);
ssize_t tls_send(struct conn *c, const uint8_t *p, size_t n);
void tls_free(nd_engine *e);
#endif
