"""A TCP load balancer in front of the replicas, and an HTTP proxy that records and refuses calls to other hosts."""

import contextlib
import select
import socket
import socketserver
import threading

from cluster import Cluster, Replica


class Server(socketserver.ThreadingTCPServer):
    """Serves each connection to a free loopback port on its own thread."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.port = self.server_address[1]
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, request: object, client_address: object) -> None:
        assert isinstance(request, socket.socket)
        with contextlib.suppress(OSError):
            self.serve(request)

    def serve(self, client: socket.socket) -> None:
        raise NotImplementedError

    def server_close(self) -> None:
        self.shutdown()
        super().server_close()


class Balancer(Server):
    """Sends every connection to `current`, and moves on to the next replica when that one refuses a connection."""

    def __init__(self, cluster: Cluster) -> None:
        self.replicas = cluster.replicas
        self.current: Replica = cluster.replicas[0]
        super().__init__()

    def _connect(self) -> socket.socket:
        start = self.replicas.index(self.current)
        for replica in self.replicas[start:] + self.replicas[:start]:
            host, _, port = replica.api.rpartition(":")
            with contextlib.suppress(OSError):
                server = socket.create_connection((host, int(port)))
                self.current = replica
                return server
        raise ConnectionRefusedError("no replica is running")

    def serve(self, client: socket.socket) -> None:
        with self._connect() as server:
            while True:
                for source in select.select([client, server], [], [])[0]:
                    if not (data := source.recv(1 << 16)):
                        return
                    (server if source is client else client).sendall(data)


class OutsideCallTrap(Server):
    """The applications' HTTP proxy for all hosts except loopback. It forwards nothing."""

    def __init__(self) -> None:
        self.requests: list[str] = []
        super().__init__()

    def serve(self, client: socket.socket) -> None:
        self.requests.append(client.recv(1024).decode(errors="replace").partition("\r")[0])

    def environment(self) -> dict[str, str]:
        url = f"http://127.0.0.1:{self.port}"
        return {"http_proxy": url, "https_proxy": url, "no_proxy": "127.0.0.1,localhost"}
