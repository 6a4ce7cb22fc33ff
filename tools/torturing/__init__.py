"""tools/torture: a test that crosses all features of a node. options.py says what it does.

plan.py       draws a round of events from a seed; classic.py, bulk.py and extended.py draw its commands
events.py     the events as data, which can be saved, replayed and shrunk
session.py    runs events on the node (subject.py) and on the witnesses (witness.py)
crowd.py      more clients, whose transactions compete for hot keys beside those of the events
ways.py       sends commands alone, in MULTI or in scripts, and takes the replies apart
replies.py    decides whether two replies agree
audit.py      compares all keys; derived.py compares indexes and tables with them
run.py        plays rounds, and has shrink.py reduce one that fails
mutant.py     builds a copy of the checkout with a fault of mutations.py
"""
