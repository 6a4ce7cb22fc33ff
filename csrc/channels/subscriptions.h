/* subscriptions.h: the topics to which each connection subscribes. Only the files behind pubsub.h use it. */
#ifndef ND_SUBSCRIPTIONS_H
#define ND_SUBSCRIPTIONS_H

#include "channels/topics.h"

/* Runs a variant of SUBSCRIBE or UNSUBSCRIBE. */
void change_subscriptions(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, nd_reply *r);
/* Runs MONITOR. */
void start_monitoring(nd_engine *e, conn *c, nd_reply *r);
/* Sends the confirmations of the subscriptions that all workers have acknowledged. */
void release_subscribe_replies(nd_engine *e);
/* Writes the header of a pushed message, which is an array in RESP2. */
void write_push_header(nd_reply *r, uint32_t n);

#endif
