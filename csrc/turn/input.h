/* input.h: reads the clients' sockets, parses their input, and hands each admitted command to front.h. */
#ifndef ND_INPUT_H
#define ND_INPUT_H
#include "engine/engine.h"

/* Serves the resumed connections and then those with new input, as far as the turn's budget allows. */
void input_poll_clients(nd_engine *e);
#endif
