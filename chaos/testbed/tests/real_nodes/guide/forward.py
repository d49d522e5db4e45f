"""Usage: forward.py FROM TO. Forwards connections between loopback ports or Unix sockets, until standard input closes."""

import contextlib
import socket
import sys
import threading


def endpoint(name):
    if not name.isdigit():
        return socket.socket(socket.AF_UNIX), name
    tcp = socket.socket()
    tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return tcp, ("127.0.0.1", int(name))


def spawn(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()


def copy(source, target):
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


def serve():
    listener, address = endpoint(sys.argv[1])
    listener.bind(address)
    listener.listen()
    print("ready", flush=True)
    while True:
        client, _ = listener.accept()
        server, address = endpoint(sys.argv[2])
        try:
            server.connect(address)
        except OSError:
            # The server is down, and may return.
            client.close()
            continue
        spawn(copy, client, server)
        spawn(copy, server, client)


spawn(serve)
sys.stdin.read()
