"""LangGraph's checkpointer keeps the state of a graph, which stops for an answer and goes on after a restart."""

import operator
from typing import Annotated, TypedDict

from langgraph.checkpoint.postgres import PostgresSaver
from langgraph.graph import START, StateGraph
from langgraph.store.postgres import PostgresStore
from langgraph.types import Command, interrupt
from steps import step

FIRST, SECOND = ({"configurable": {"thread_id": name}} for name in ("first", "second"))


class State(TypedDict):
    notes: Annotated[list[object], operator.add]


builder = StateGraph(State)
builder.add_node("draft", lambda _: {"notes": [b"\x00\xff", {"é": 1.5}]})
builder.add_node("review", lambda _: {"notes": [interrupt("approve?")]})
builder.add_edge(START, "draft").add_edge("draft", "review")


def history(thread, **options):
    return [(one.metadata["step"], one.values, one.next) for one in graph.get_state_history(thread, **options)]


with PostgresSaver.from_conn_string("") as saver:
    graph = builder.compile(checkpointer=saver)
    step("setup", saver.setup)
    step("run", lambda: [graph.invoke({"notes": ["start"]}, thread)["notes"] for thread in (FIRST, SECOND)])
    step("pending", lambda: [one.value for one in graph.get_state(FIRST).interrupts])

with PostgresSaver.from_conn_string("", pipeline=True) as saver:
    graph = builder.compile(checkpointer=saver)
    step("second start", saver.setup)
    step("resume", lambda: graph.invoke(Command(resume="yes"), FIRST))
    step("history", lambda: history(FIRST))
    step("page", lambda: history(FIRST, before=graph.get_state(FIRST).config, limit=2))
    step("filter", lambda: history(FIRST, filter={"source": "input"}))
    step("edit", lambda: graph.get_state(graph.update_state(SECOND, {"notes": ["edited"]})).values)
    step("delete", lambda: (saver.delete_thread("first"), history(FIRST), len(history(SECOND))))

with PostgresStore.from_conn_string("") as store:
    step("store setup", store.setup)
    step("put", lambda: [store.put(("users", "ann"), key, {"likes": key}) for key in ("tea", "jazz", "tea")])
    step("get", lambda: store.get(("users", "ann"), "tea").value)
    step("search", lambda: [one.key for one in store.search(("users",), filter={"likes": "jazz"})])
    step("forget", lambda: (store.delete(("users", "ann"), "tea"), store.get(("users", "ann"), "tea")))
