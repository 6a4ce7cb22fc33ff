"""A request that the admin server's shutdown interrupts is told to come again."""

import asyncio
import socket

import httpx

from nodedb_node.control.server import AdminServer


def test_an_interrupted_request_gets_503() -> None:
    async def run() -> httpx.Response:
        begun = asyncio.Event()

        async def wait_forever(scope: object, receive: object, send: object) -> None:
            begun.set()
            await asyncio.Event().wait()

        with socket.create_server(("127.0.0.1", 0)) as listening:
            server = AdminServer(wait_forever, listening)
            await server.start()
            async with httpx.AsyncClient(timeout=60, verify=False) as client:
                answer = asyncio.create_task(client.get(f"http://127.0.0.1:{listening.getsockname()[1]}/"))
                await asyncio.wait_for(begun.wait(), 60)
                await server.stop()
                return await answer

    assert asyncio.run(run()).status_code == 503
