"""Sends the mix in actions.txt to the nodes at a fixed rate."""

import time
from collections import Counter
from pathlib import Path

from network import port
from nodes import Client
from train import SCRIPTS, Workload

USERS = 500
PIPELINE_ACTIONS = 20
# The mix creates a group before each read, because its stream may have been evicted.
EXPECTED_ERROR = "BUSYGROUP"


class PacedLoad:
    def __init__(self, requests_per_s: float) -> None:
        self.requests_per_s = requests_per_s
        self.workload = Workload(Path(__file__).with_name("actions.txt"), "long run", USERS)
        self.clients: dict[int, Client] = {}
        self.errors: Counter[str] = Counter()

    def connect(self, node: int) -> None:
        self.clients[node] = Client(port(node) + 1)
        for source in SCRIPTS.values():
            self.clients[node].call("SCRIPT", "LOAD", source)

    def disconnect(self, node: int) -> None:
        self.clients.pop(node).close()

    def add_keys(self) -> None:
        """Writes a batch of new keys through each node, without pacing."""
        for client in self.clients.values():
            self.send(client, self.workload.actions[:1] * 500)

    def run(self, duration_s: float) -> int:
        """Returns the number of requests. Delays are made up for, because the cost of a request depends on the rate."""
        workload = self.workload
        began = time.monotonic()
        total = 0
        while time.monotonic() < began + duration_s:
            for client in self.clients.values():
                actions = workload.random.choices(workload.actions, cum_weights=workload.weights, k=PIPELINE_ACTIONS)
                total += self.send(client, actions)
                time.sleep(max(0, began + total / self.requests_per_s - time.monotonic()))
        return total

    def send(self, client: Client, actions: list[str]) -> int:
        requests = [request for action in actions for request in self.workload.requests(action)]
        client.send(requests)
        self.errors.update(error for error in client.receive() if not error.startswith(EXPECTED_ERROR))
        return len(requests)

    def take_errors(self) -> Counter[str]:
        errors = self.errors
        self.errors = Counter()
        return errors
