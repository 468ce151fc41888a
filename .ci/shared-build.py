#!/usr/bin/env python3
"""Checks that `cargo sim` reuses the build of `cargo demo`, and that an installation has no test clock. Compiles nothing."""

import json
import os
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent

Unit = dict[str, Any]


def plan(*arguments: str) -> list[Unit]:
    """Returns the units that `cargo build` would compile."""
    command = ["cargo", "build", "--locked", "-Z", "unstable-options", "--unit-graph", *arguments]
    output = subprocess.check_output(command, cwd=ROOT, env=os.environ | {"RUSTC_BOOTSTRAP": "1"})
    return list(json.loads(output)["units"])


def plan_alias(name: str) -> list[Unit]:
    aliases = tomllib.loads((ROOT / ".cargo/config.toml").read_text())["alias"]
    return plan(*aliases[name].removeprefix("run").removesuffix("--").split())


def describe(unit: Unit) -> str:
    """Returns the settings for which Cargo keeps separate builds."""
    return f"{unit['pkg_id']} {unit['target']['kind']} {unit['mode']} {unit['features']} {unit['profile']}"


def main() -> None:
    demo = {describe(unit) for unit in plan_alias("rumour") if unit["target"]["kind"] != ["bin"]}
    simulator = {describe(unit) for unit in plan_alias("sim")}
    if unused := sorted(demo - simulator):
        print(*unused, sep="\n", file=sys.stderr)
        sys.exit("`cargo sim` builds these units differently: give both aliases in .cargo/config.toml the same features and profile")

    if any("test-util" in unit["features"] for unit in plan("--release", "-p", "rumour")):
        sys.exit("the installed binary has the feature `test-util`, which slows tokio's clock: enable it only for tests")
    print(f"`cargo sim` reuses {len(demo)} units, and adds {len(simulator - demo)}")


if __name__ == "__main__":
    main()
