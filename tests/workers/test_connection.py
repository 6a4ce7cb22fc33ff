"""Commands about the connection, on a session without a socket."""

from types import SimpleNamespace

from workers.frontend.context import Session
from workers.frontend.handlers.connection import reset


def test_reset_keeps_what_the_library_said_of_itself() -> None:
    session = Session(1)
    session.name, session.lib_name, session.lib_ver = b"job", b"redis-py", b"5.0.0"
    ctx = SimpleNamespace(
        session=session,
        set_resp=lambda _: None,
        set_readonly=lambda _: None,
        reset_authentication=lambda: None,
        set_pipeline_order=lambda _: None,
        select=lambda _: None,
        set_reply_mode=lambda _: None,
    )
    assert reset(ctx, [b"RESET"]) == b"+RESET\r\n"
    assert (session.name, session.lib_name, session.lib_ver) == (b"", b"redis-py", b"5.0.0")
