"""A loopback proxy that delays servers' responses. Takes the milliseconds and their ports, and prints its own in the same order."""

import select
import socket
import sys
import time
from collections import deque
from contextlib import suppress

OWN_DELAY = 0.0001


def serve(milliseconds, *ports):
    delay = milliseconds / 1000 - OWN_DELAY
    listeners = {socket.create_server(("127.0.0.1", 0), backlog=512): port for port in ports}
    print(*(listener.getsockname()[1] for listener in listeners), flush=True)
    routes, delayed = {}, deque()
    while True:
        timeout = max(0, delayed[0][0] - time.monotonic()) if delayed else None
        for source in select.select([*listeners, *routes], [], [], timeout)[0]:  # epoll would round to whole milliseconds
            if source in listeners:
                client, server = source.accept()[0], socket.create_connection(("127.0.0.1", listeners[source]))
                routes |= {client: (server, 0), server: (client, delay)}
                for end in (client, server):
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            elif source in routes:
                forward(source, routes, delayed)
        while delayed and delayed[0][0] <= time.monotonic():
            _, target, data = delayed.popleft()
            with suppress(OSError):
                target.sendall(data)


def forward(source, routes, delayed):
    (target, delay), data = routes[source], b""
    with suppress(OSError):
        data = source.recv(1 << 16)
        if delay:
            delayed.append((time.monotonic() + delay, target, data))
        else:
            target.sendall(data)
    if not data:
        for end in (source, target):
            del routes[end]
            end.close()


if __name__ == "__main__":
    serve(*map(int, sys.argv[1:]))
