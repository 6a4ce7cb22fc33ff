"""A server in this process that acknowledges every SET but loses some, to test --verify."""

import contextlib
import socketserver
import threading


class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        while line := self.rfile.readline():
            words = []
            for _ in range(int(line[1:])):
                size = int(self.rfile.readline()[1:])
                words.append(self.rfile.read(size + 2)[:-2])
            self.wfile.write(self.server.answer([words[0].upper(), *words[1:]]))


class Forgetful(socketserver.ThreadingTCPServer):
    daemon_threads = True
    allow_reuse_address = True
    request_queue_size = 100

    def __init__(self, forgets, instead):
        super().__init__(("127.0.0.1", 0), Handler)
        self.values, self.forgets, self.instead, self.lock = {}, forgets, instead, threading.Lock()

    def answer(self, words):
        if answer := self.instead(words):
            return answer
        with self.lock:
            match words:
                case [b"SET", key, value]:
                    if not self.forgets(key):
                        self.values[key] = value
                    return b"+OK\r\n"
                case [b"GET", key]:
                    value = self.values.get(key)
                    return b"$-1\r\n" if value is None else b"$%d\r\n%s\r\n" % (len(value), value)
                case [b"DEL", key]:
                    return b":%d\r\n" % (self.values.pop(key, None) is not None)
                case [b"COMMAND", b"GETKEYS", _, key, *_]:
                    return b"*1\r\n$%d\r\n%s\r\n" % (len(key), key)
                case [b"COMMAND", *_]:
                    return b"*1\r\n*3\r\n$3\r\nset\r\n:-3\r\n*1\r\n+write\r\n"
                case [b"INFO"]:
                    return b"$0\r\n\r\n"
            return b"+PONG\r\n"


@contextlib.contextmanager
def forgetful_server(forgets, instead=lambda words: None):
    """Runs the server. A SET is lost if forgets(key), and a result of instead(words) replaces the usual reply."""
    with Forgetful(forgets, instead) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
