"""A TCP load balancer on loopback. It assigns connections to the servers in turn, and skips those that refuse."""

import contextlib
import itertools
import socket
import threading


class Balancer:
    def __init__(self, ports: list[int]) -> None:
        self.ports = ports
        # A real balancer would find these with a health check.
        self.unready_ports: set[int] = set()
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self.listener.getsockname()[1]
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        for turn in itertools.count():
            client, _ = self.listener.accept()
            threading.Thread(target=self.serve, args=(client, turn), daemon=True).start()

    def connect(self, turn: int) -> socket.socket | None:
        for offset in range(len(self.ports)):
            port = self.ports[(turn + offset) % len(self.ports)]
            if port not in self.unready_ports:
                with contextlib.suppress(OSError):
                    return socket.create_connection(("127.0.0.1", port))
        return None

    def serve(self, client: socket.socket, turn: int) -> None:
        with client:
            if server := self.connect(turn):
                with server:
                    requests = threading.Thread(target=forward, args=(client, server), daemon=True)
                    requests.start()
                    forward(server, client)
                    requests.join()


def forward(source: socket.socket, target: socket.socket) -> None:
    """Copies bytes until the source ends, and then passes the end on."""
    with contextlib.suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(65536):
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_WR)
