#!/usr/bin/python3 -B
"""Decides what .ci/run leaves out of the lab, so that the lab fits into its time."""

import argparse
import os
import random
import re
import subprocess
import sys
from functools import cache
from pathlib import Path

from results import Result, Sources, has_passed, list_tests, load_results, output_of

# A test is long from this duration in tests/lab/durations.txt on. Short tests always run, and so do unlisted ones.
LONG_SECONDS = 15
UNLISTED_SECONDS = 20
# The average number of tests that share two cores.
TESTS_AT_ONCE = 4
# The long tests get this much even if the run is late.
BUDGET_SECONDS_MIN = 120
# The number of kinds whose conformance case runs.
KINDS_PER_RUN = 8
# A machine without results cannot know what was tested, and counts the commits of this period as changes.
RECENT_SECONDS = 6 * 3600

# These always run, however long they take.
ALWAYS = (
    "rolling_upgrade::",
    "stored_state::",
    "tutorial::the_tutorial_",
    "tutorial::the_readme_",
    "deploys::",
    "one_server::",
    "ssh::rollbacks::",
)

# The beginnings of paths, and the modules of the lab that test them. Other modules test DEFAULT_AREA.
AREAS = {
    "Cargo. .cargo/ .packaging/": "installation",
    "src/cli src/base docs/how-to": "page tutorial",
    "src/site examples/": "playbook_order sites",
    "consensus/ store/ src/mesh": """batch_runs endurance fleet hostile_peers leaving linearizability log_power_cuts
        master_disks masters mesh_addresses mesh_forming partitions quorum_loss semaphores""",
    "src/etcd store/": "etcd patroni",
    "src/agent/exchange src/agent/run/exchange src/site/export": """exchange exchange_faults exchange_malicious_host
        exchange_many_hosts sites""",
    """src/fleet src/agent/handover src/agent/change src/agent/deploy src/agent/run/changes src/agent/run/deploys
        src/cli/deploy src/cli/ssh""": "needrestart ssh tutorial",
    "resources/src/kinds/pkg resources/host/src/system/packages": "needrestart package_stories packages",
    "src/agent/prune resources/src/remnants resources/src/objects": "pruning tutorial",
    "src/site/puppet src/site/translation docs/reference/puppet.md": "puppet",
    "resources/src/kinds/ansible": "ansible",
    "engine/ src/agent": "playbook_order",
}
DEFAULT_AREA = "engine/ resources/ src/agent"


@cache
def base_commit() -> str:
    if base := os.environ.get("MGMT_BASE"):
        return output_of("git", "rev-parse", "--verify", f"{base}^{{commit}}").strip()
    head_time = int(output_of("git", "log", "-1", "--format=%ct"))
    return output_of("git", "rev-list", "-1", f"--until={head_time - RECENT_SECONDS}", "HEAD").strip()


@cache
def changed_paths(commit: str) -> list[str]:
    """The files that differ from a commit. If this clone lacks the commit, that is all of them."""
    lookup = subprocess.run(["git", "cat-file", "-e", f"{commit}^{{commit}}"], capture_output=True, check=False)
    command = ["diff", "--name-only", "--no-renames", commit, "--"] if lookup.returncode == 0 else ["ls-files"]
    return (output_of("git", *command) + output_of("git", "ls-files", "--others", "--exclude-standard")).splitlines()


def has_area_changed(test: str, commit: str) -> bool:
    module = test.split("::")[1]
    area = " ".join(paths for paths, modules in AREAS.items() if module in modules.split()) or DEFAULT_AREA
    beginnings = (*area.split(), f"tests/lab/{module}.", f"tests/lab/{module}/")
    return any(path.startswith(beginnings) for path in changed_paths(commit))


def urgency(test: str, results: list[Result]) -> tuple[bool, bool, str]:
    """Sorts failed tests first, then those whose area changed, and otherwise the oldest result first."""
    if not results:
        return True, not has_area_changed(test, base_commit()), ""
    last = results[-1]
    return last.outcome != "failed", not has_area_changed(test, last.commit), last.time


def shuffled(names: list[str]) -> list[str]:
    """Breaks ties by the seed, so that machines without results do not all choose the same tests."""
    return random.Random(os.environ["MGMT_SEED"]).sample(names, len(names))


def skipped_tests(scope: str, seconds: int) -> list[str]:
    lines = Path("tests/lab/durations.txt").read_text().splitlines()
    durations = {f"lab::{name}": int(duration) for duration, name in (line.split(" ", 1) for line in lines)}
    sources, results = Sources(), load_results(scope)
    due = [test for test in list_tests("lab", []) if not has_passed(results.get(test, []), sources.test_key(test))]
    required = [test for test in due if durations.get(test, 0) < LONG_SECONDS or without_suite(test).startswith(ALWAYS)]
    optional = [test for test in due if test not in required]

    def cost(test: str) -> float:
        return durations.get(test, UNLISTED_SECONDS) / TESTS_AT_ONCE

    budget = left = max(BUDGET_SECONDS_MIN, seconds - sum(map(cost, required)))
    skipped = []
    for test in sorted(shuffled(optional), key=lambda test: urgency(test, results.get(test, []))):
        if cost(test) <= left:
            left -= cost(test)
        else:
            skipped.append(test)

    print(
        f"The long tests have {budget / 60:.0f} minutes. Left out: {len(skipped)} of {len(optional)}", file=sys.stderr
    )
    for test in skipped:
        is_ok, is_unchanged, _ = urgency(test, results.get(test, []))
        note = " (FAILED last time)" if not is_ok else "" if is_unchanged else " (its area changed)"
        print(f"  {without_suite(test)}{note}", file=sys.stderr)
    return [without_suite(test) for test in skipped]


def without_suite(test: str) -> str:
    return test.removeprefix("lab::")


def skipped_kinds() -> list[str]:
    """The kinds whose own files changed go first. Kinds that need a large root never run in .ci/run."""
    files = sorted(Path("tests/lab/laws/kinds").glob("*.yaml"))
    kinds = [file.stem for file in files if not re.search(r"^root: (large|kernel)", file.read_text(), re.MULTILINE)]

    def is_unchanged(kind: str) -> bool:
        own_file = re.compile(rf"(resources|src/agent/kinds|tests/lab/laws)(/.*)?/{kind.split('_')[0]}[._/]")
        return not any(map(own_file.match, changed_paths(base_commit())))

    skipped = sorted(shuffled(kinds), key=is_unchanged)[KINDS_PER_RUN:]
    print("Left out: the conformance cases of", *skipped, file=sys.stderr)
    return skipped


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    tests = commands.add_parser("tests", help="list the long tests that do not fit")
    tests.add_argument("scope", help="the scope of the results")
    tests.add_argument("seconds", type=int, help="the time for the whole lab")
    commands.add_parser("kinds", help="list the kinds whose conformance case is left out")
    args = parser.parse_args()
    for name in skipped_tests(args.scope, args.seconds) if args.command == "tests" else skipped_kinds():
        print(name)


if __name__ == "__main__":
    main()
