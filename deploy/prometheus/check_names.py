"""The part of `check` that compares the names in rules, runbook and dashboard with each other and with real nodes."""

import json
import os
import re
import signal
import socket
import sqlite3
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

HERE = Path(__file__).resolve().parent
RULES = re.sub(r"(?m)^\s*#.*", "", (HERE / "rules.yml").read_text())
RUNBOOK = (HERE / "../../docs/runbook.md").read_text()
DASHBOARD = json.loads((HERE / "../grafana/dashboard.json").read_text())
# Released names stay, although promtool dislikes their unit.
EXCUSED = {f"rumour_{name}_ms metric names should not contain abbreviated units" for name in ("agreed", "forced")}
# Some metrics exist only with a certificate, snapshots, a source or a lock group.
SETTINGS = """
key_file = "cluster.key"
snapshots = "snapshots"
admin = "off"
redis_cert_file = "door.pem"
redis_cert_key_file = "door.key"

[[namespaces]]
name = "users"
prefix = "user:"

[[namespaces]]
name = "locks"
prefix = "lock:"
strong = true

[[sources]]
namespace = "users"
url = "sqlite://users.db"
table = "users"
stamp_column = "stamp"
write = "behind"
"""
# The caller's own settings must not reach the nodes.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("RUMOUR_")}
PATIENCE_S = 20


def run(*command: str, feed: str | None = None, check: bool = False) -> subprocess.CompletedProcess[str]:
    done = subprocess.run(command, input=feed, env=ENVIRONMENT, text=True, capture_output=True, timeout=PATIENCE_S, check=False)
    if check and done.returncode:
        sys.exit(f"{' '.join(command)}: {done.stderr}")
    return done


def free_port(kind: socket.SocketKind = socket.SOCK_STREAM) -> int:
    with socket.socket(type=kind) as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


@contextmanager
def node(binary: str, name: str, *flags: str) -> Iterator[subprocess.Popen[bytes]]:
    with open("nodes.log", "a") as log:
        process = subprocess.Popen([binary, "run", "--name", name, *flags], env=ENVIRONMENT, stdout=log, stderr=log)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def write_at_once(ports: list[int]) -> None:
    """Conflicts have no series before the first one, and neither have routing and the lock group before a request."""
    tls = ssl.create_default_context(cafile="door.pem")
    with ExitStack() as stack:
        plain = [stack.enter_context(socket.create_connection(("127.0.0.1", port), timeout=5)) for port in ports]
        clients = [stack.enter_context(tls.wrap_socket(each, server_hostname="localhost")) for each in plain]
        for key in range(50):
            for number, client in enumerate(clients):
                client.sendall(f"SET key{key} {number}\r\n".encode())
        for client in clients:
            client.sendall(b"GET lock:a\r\nLPUSH jobs 1\r\nECHO done\r\n")
            # The node may drop the waiting commands of a client that has left.
            with client.makefile("rb") as replies:
                while replies.readline() not in (b"done\r\n", b""):
                    pass


def scrape(binary: str) -> str:
    """Returns /metrics of a node with a peer (for the clock series) and a conflict, plus its blocked-membership series."""
    Path("rumour.toml").write_text(SETTINGS)
    run(binary, "keygen", "--out", "cluster.key", check=True)
    certificate = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout door.key -out door.pem -subj /CN=localhost"
    run("openssl", *certificate.split(), "-addext", "subjectAltName=DNS:localhost", check=True)
    with closing(sqlite3.connect("users.db")) as database:
        database.execute("CREATE TABLE users (key TEXT PRIMARY KEY, value BLOB, stamp BLOB)")
    seed, admin, redis = f"127.0.0.1:{free_port(socket.SOCK_DGRAM)}", f"127.0.0.1:{free_port()}", [free_port(), free_port()]
    # promtool reads only the format from before OpenMetrics.
    request = urllib.request.Request(f"http://{admin}/metrics", headers={"Accept": "text/plain"})
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with (
        node(binary, "one", "--listen", seed, "--redis", f"127.0.0.1:{redis[0]}", "--admin", admin) as one,
        node(binary, "two", "--listen", "127.0.0.1:0", "--redis", f"127.0.0.1:{redis[1]}", "--seed", seed) as two,
    ):
        deadline, problem, healthy = time.monotonic() + 2 * PATIENCE_S, "a node has ended", ""
        while time.monotonic() < deadline and one.poll() is None and (healthy or two.poll() is None):
            time.sleep(0.25)
            try:
                if not healthy:
                    write_at_once(redis)
                with direct.open(request, timeout=5) as answer:
                    text: str = answer.read().decode()
            except OSError as error:
                problem = str(error)
                continue
            if healthy and (blocked := re.search(r"(?m)(^.*\brumour_membership_blocked[ {].*\n)+", text)):
                return blocked[0] + healthy
            awaited = ["rumour_conflicts_total{", "rumour_clock_off_seconds{", "rumour_copies_missing 1", "rumour_lock_holders "]
            awaited.append("rumour_routing_waiting_for{")
            if not healthy and all(f"\n{series}" in text for series in awaited):
                healthy = text
                two.kill()
            problem = f"the first lacks one of {awaited}, or rumour_membership_blocked after the second has crashed"
    sys.exit(f"{Path('nodes.log').read_text()}\nthe nodes did not get ready: {problem}")


def dashboard_queries() -> list[str]:
    queries = [target["expr"] for panel in DASHBOARD["panels"] for target in panel.get("targets", [])]
    for variable in DASHBOARD["templating"]["list"]:
        if asked := re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]):
            queries.append(f"group by ({asked[2]}) ({asked[1]})")
    return [query.replace("$__rate_interval", "1m") for query in queries]


def check_alerts() -> Iterator[str]:
    tests = "".join(path.read_text() for path in HERE.glob("tests/*.yml"))
    alerts = dict(re.findall(r"(?s)- alert: (\w+)(.*?)(?=- alert:|\Z)", RULES))
    entries = re.findall(r"(?m)^## (\w+)\n\n[^#\n]", RUNBOOK)
    for alert, rule in alerts.items():
        if alert not in entries:
            yield f"{alert} has no entry in the runbook"
        if f"runbook: docs/runbook.md#{alert.lower()}\n" not in rule:
            yield f"{alert} does not link to its entry"
        if f'alertname="{alert}"' not in tests:
            yield f"{alert} fires in no test"
    yield from (f"the runbook's {entry} is not an alert" for entry in entries if entry not in alerts)


def check_commands(binary: str) -> Iterator[str]:
    """Flags that the runbook names without a command are those of `run`."""
    for words in sorted(set(re.findall(r"`(rumour [^`]+|--[^`]+)`", RUNBOOK))):
        command = re.match(r"rumour((?: [a-z][a-z-]*)+)", words)
        described = run(binary, *(command[1].split() if command else ["run"]), "--help")
        if described.returncode or not set(re.findall(r"--[a-z-]+", words)) <= set(re.findall(r"--[a-z-]+", described.stdout)):
            yield f"the runbook's `{words}` does not exist"


def check_queries(queries: list[str]) -> Iterator[str]:
    rules = [{"record": f"query_{number}", "expr": query} for number, query in enumerate(queries)]
    Path("queries.yml").write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    parsed = run("promtool", "check", "rules", "queries.yml")
    if parsed.returncode:
        yield f"a query of the dashboard does not parse: {parsed.stderr}"
    variables = {variable["name"] for variable in DASHBOARD["templating"]["list"]}
    yield from (f"the dashboard has no variable ${name}" for name in set(re.findall(r"\$(\w+)", " ".join(queries))) - variables)


def check_format(metrics: str) -> Iterator[str]:
    linted = run("promtool", "check", "metrics", feed=metrics)
    findings = (linted.stdout + linted.stderr).splitlines()
    yield from (f"promtool: {finding}" for finding in findings if finding not in EXCUSED)
    if linted.returncode and not findings:
        yield f"promtool ended with {linted.returncode}"


def check_exported(text: str, metrics: str) -> Iterator[str]:
    """A wrong name or label value is not an error in Prometheus: the alert just never fires."""
    series = re.findall(r"(?m)^(\w+)(\{.*\})? ", metrics)
    recorded = re.findall(r"- record: (\S+)", RULES)
    for name, matchers in sorted(set(re.findall(r"([\w:]*\b(?:rumour|process)_[\w:]+)(\{[^}]*\})?", text))):
        labels = [labels for exported, labels in series if exported == name]
        if ":" in name:
            if name not in recorded:
                yield f"no rule records {name}"
        elif not labels:
            yield f"no node exports {name}"
        else:
            for label, value in re.findall(r'(\w+)!?="(\w+)"', matchers):
                if not any(f'{label}="{value}"' in each for each in labels):
                    yield f'no node exports {name} with {label}="{value}"'


def main() -> None:
    binary, queries = os.path.abspath(sys.argv[1]), dashboard_queries()
    # Stop the nodes when this script is terminated.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        metrics = scrape(binary)
        problems = [
            *check_alerts(),
            *check_commands(binary),
            *check_queries(queries),
            *check_format(metrics),
            *check_exported("\n".join([RULES, RUNBOOK, *queries]), metrics),
        ]
    if problems:
        sys.exit("\n".join(dict.fromkeys(problems)))
    print(f"{RULES.count('- alert:')} alerts and {len(queries)} queries of the dashboard fit the runbook and the metrics")


if __name__ == "__main__":
    main()
