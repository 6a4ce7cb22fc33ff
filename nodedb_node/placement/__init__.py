"""Decides which nodes hold and lead each group: the table of places, the planner and the tracker of moves. Pure."""
