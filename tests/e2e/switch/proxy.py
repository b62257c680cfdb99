"""Stops a tool at a chosen request to its server."""

import socket
import threading
from contextlib import suppress


class Proxy:
    """Forwards to a server. It holds the first request that a test waits for, or its reply, until the test releases it."""

    def __init__(self, server):
        self.server, self.is_due, self.holds_reply = server, None, False
        self.reached, self.released = threading.Event(), threading.Event()
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"redis://127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def hold(self, is_due, reply=False):
        self.is_due, self.holds_reply = is_due, reply

    def accept(self):
        while True:
            client, replies = self.listener.accept()[0], threading.Event()
            try:
                server = socket.create_connection(("127.0.0.1", self.server.port))
            except OSError:
                client.close()
                continue
            replies.set()
            for end in [client, server]:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for ends in [(client, server, replies, True), (server, client, replies, False)]:
                threading.Thread(target=self.forward, args=ends, daemon=True).start()

    def forward(self, source, sink, replies, has_requests):
        with suppress(OSError), source:
            while data := source.recv(1 << 16):
                if has_requests and self.is_due and not self.released.is_set() and self.is_due(data):
                    replies.clear()
                    if not self.holds_reply:
                        self.pause(replies)
                elif not has_requests and not replies.is_set():
                    self.pause(replies)
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def pause(self, replies):
        self.reached.set()
        self.released.wait()
        replies.set()


def nth(count, word):
    """Returns a condition for `Proxy.hold` that matches the nth request that contains `word`."""
    seen = []

    def is_due(request):
        seen.extend([request] * (word in request))
        return len(seen) >= count and word in request

    return is_due
