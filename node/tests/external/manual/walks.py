"""The order in which the manual's pages are run, and what a reader has set up before."""

from dataclasses import dataclass

DEMO = "rumour demo"
OLD_SERVER = "redis-server --save ''"


@dataclass(frozen=True)
class Walk:
    """Pages that run one after another on the same machines."""

    pages: tuple[str, ...]
    # Servers that run from the start.
    servers: tuple[str, ...] = ()
    # A command that is repeated until it succeeds, before the first page.
    preparation: str = "true"


def guides(*names: str) -> tuple[str, ...]:
    return tuple(f"docs/guides/{name}.md" for name in names)


def procedures(*names: str) -> tuple[str, ...]:
    return tuple(f"docs/operate/{name}.md" for name in names)


WALKS = {
    "readme": Walk(("README.md",)),
    "shared-cache": Walk(guides("shared-cache") + procedures("monitoring", "configuring", "nodes")),
    "regions": Walk(guides("regions")),
    "replacing-redis": Walk(guides("replacing-redis", "failover") + procedures("snapshots")),
    "features": Walk(guides("consistency", "caching", "locks", "cli"), (DEMO,)),
    "import": Walk(guides("import"), (DEMO, OLD_SERVER), "redis-cli -h old-host SET greeting hello"),
    "sources": Walk(guides("sources")),
    "secrets": Walk(procedures("deploying")),
    "security": Walk(procedures("security"), preparation="rumour keygen --out cluster.key"),
    "embedding": Walk(guides("embedding")),
    "simulating": Walk(guides("simulating")),
}
