#!/usr/bin/python3 -B
"""Runs the tests that have not passed on the current sources, and records each result as soon as it is known.

All results are lines of one file, $MGMT_RESULTS: TIME OUTCOME SCOPE NAME COMMIT KEY. The order of the lines does not
matter, so the files of two machines can be concatenated.

SCOPE says how a test ran: `run` for .ci/run, or a part of .ci/release. A result never counts in another scope.
KEY is a hash of the compiler's version and of the files that the test depends on.
"""

import argparse
import hashlib
import os
import re
import subprocess
import sys
from collections.abc import Iterable
from datetime import UTC, datetime
from functools import cache
from pathlib import Path
from typing import NamedTuple

# The name under which a whole part of .ci/release is recorded.
WHOLE_PART = "all"
# The shipped binary is built from these paths, except for their tests and benches.
PRODUCT = ("Cargo.", ".cargo/", ".packaging/", "src/", "consensus/", "store/", "engine/", "resources/")
# No result depends on these paths.
IRRELEVANT = (".github/", "tests/repository/", "tests/lab/durations.txt")
MANUAL = ("docs/", "README.md")
# A string that names a page, or the scripts that package the manual.
MENTION_OF_MANUAL = re.compile(r'"[^"\n]*(docs|README|\.packaging)')
MODULE_PATH = re.compile(r"\b((?:lab|program)/\w+)")
TEST_LINE = re.compile(r"test (\S+)(?: - should panic)? \.\.\. (ok|FAILED)$")


class Result(NamedTuple):
    time: str
    outcome: str  # passed, failed, or unfinished for a part that has started
    scope: str
    name: str
    commit: str
    key: str


def output_of(*command: str) -> str:
    process = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
    if process.returncode != 0:
        sys.exit(f"`{' '.join(command[:6])}` failed with exit code {process.returncode}")
    return process.stdout


def results_file() -> Path:
    return Path(os.environ["MGMT_RESULTS"])


def load_results(scope: str) -> dict[str, list[Result]]:
    """The results of each test in a scope, oldest first. A line that a crash cut short is no result."""
    lines = results_file().read_text(errors="replace").splitlines() if results_file().exists() else []
    results = [Result(*fields) for fields in map(str.split, lines) if len(fields) == len(Result._fields)]
    by_name: dict[str, list[Result]] = {}
    for result in sorted(results):
        if result.scope == scope:
            by_name.setdefault(result.name, []).append(result)
    return by_name


@cache
def head_commit() -> str:
    return output_of("git", "rev-parse", "--short=12", "HEAD").strip()


def record(outcome: str, scope: str, name: str, key: str) -> None:
    time = datetime.now(UTC).isoformat(timespec="microseconds")
    results_file().parent.mkdir(parents=True, exist_ok=True)
    with results_file().open("a") as file:
        file.write(" ".join(Result(time, outcome, scope, name, head_commit(), key)) + "\n")
        file.flush()
        os.fsync(file.fileno())


def latest_with_key(results: Iterable[Result], key: str) -> Result | None:
    return max((result for result in results if result.key == key), default=None)


def has_passed(results: Iterable[Result], key: str) -> bool:
    latest = latest_with_key(results, key)
    return latest is not None and latest.outcome == "passed"


def file_hash(path: str) -> str:
    return hashlib.sha256(Path(path).read_bytes()).hexdigest()


class Sources:
    """The files of the working tree, committed or not, as they were when this object was created."""

    def __init__(self) -> None:
        listed = output_of("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0")
        paths = sorted({path for path in listed if os.path.isfile(path) and not path.startswith(IRRELEVANT)})
        self._compiler = output_of("rustc", "--version")
        self._change_times = {path: os.stat(path).st_ctime_ns for path in paths}
        self._hashes = {path: file_hash(path) for path in paths}
        self._executables = {path for path in paths if os.access(path, os.X_OK)}
        self._module_of: dict[str, str] = {}
        for path in paths:
            match = MODULE_PATH.match(path, len("tests/"))
            if match and path.startswith("tests/") and f"tests/{match[1]}.rs" in self._hashes:
                self._module_of[path] = match[1]
        self._inputs: dict[str, list[str]] = {}

    def _key(self, paths: Iterable[str]) -> str:
        lines = (f"{path} {path in self._executables} {self._hashes[path]}\n" for path in paths)
        return hashlib.sha256((self._compiler + "".join(lines)).encode()).hexdigest()[:16]

    def whole_key(self) -> str:
        return self._key(self._hashes)

    def product_key(self) -> str:
        product = (path for path in self._hashes if path.startswith(PRODUCT))
        return self._key(path for path in product if "/tests/" not in path and "/benches/" not in path)

    def test_key(self, name: str) -> str:
        return self._key(self._test_inputs(name))

    def has_edits(self, name: str) -> bool:
        """Whether a file that the test depends on was edited in the meantime."""
        try:
            touched = (
                path for path in self._test_inputs(name) if os.stat(path).st_ctime_ns != self._change_times[path]
            )
            return any(file_hash(path) != self._hashes[path] for path in touched)
        except FileNotFoundError:
            return True

    def _test_inputs(self, name: str) -> list[str]:
        """All files, except for test modules that the test's module does not use, and the manual unless it is named."""
        suite, top = name.split("::")[:2]
        module = f"{suite}/{top}"
        if module not in self._inputs:
            used = self._used_modules([module, f"{suite}/main"])
            reads_manual = any(MENTION_OF_MANUAL.search(code) for code in used.values())
            self._inputs[module] = [
                path
                for path in self._hashes
                if self._module_of.get(path, module) in used and (reads_manual or not path.startswith(MANUAL))
            ]
        return self._inputs[module]

    def _used_modules(self, pending: list[str]) -> dict[str, str]:
        """The code of these modules, such as `lab/ssh`, and of all modules that they import or name by a path."""
        used: dict[str, str] = {}
        while pending:
            module = pending.pop()
            if module not in used:
                paths = [path for path, owner in self._module_of.items() if owner == module and path.endswith(".rs")]
                code = used[module] = "".join(Path(path).read_text() for path in paths)
                suite = module.split("/")[0]
                pending += [f"{suite}/{name}" for name in re.findall(r"\bcrate::(\w+)", code)]
                pending += MODULE_PATH.findall(code)
        return used


def cargo_test(suite: str) -> list[str]:
    return ["cargo", "test", "--locked", "--test", suite, "--"]


def ignore_options(arguments: list[str]) -> list[str]:
    return [word for word in arguments if word in ("--ignored", "--include-ignored")]


def list_tests(suite: str, arguments: list[str]) -> list[str]:
    """The tests that the test program would run with these arguments, each with its suite in front."""

    def listed(*options: str) -> set[str]:
        lines = output_of(*cargo_test(suite), "--list", *options, *arguments).splitlines()
        return {f"{suite}::{line.removesuffix(': test')}" for line in lines if line.endswith(": test")}

    return sorted(listed() if ignore_options(arguments) else listed() - listed("--ignored"))


def run_and_record(scope: str, suite: str, names: list[str], options: list[str], sources: Sources) -> dict[str, str]:
    """Returns the outcome of each test that ran."""
    outcomes: dict[str, str] = {}

    def finish(name: str, outcome: str) -> None:
        # A test that starts its own program again prints a second result. A failure always wins.
        if name not in names or outcomes.get(name) in (outcome, "failed"):
            return
        if sources.has_edits(name):
            outcomes[name] = "its sources were edited during the run"
        else:
            outcomes[name] = outcome
            record(outcome, scope, name, sources.test_key(name))

    command = [*cargo_test(suite), "--exact", *options, *(name.removeprefix(f"{suite}::") for name in names)]
    last_summary = ""
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, errors="replace") as process:
        assert process.stdout is not None
        for line in process.stdout:
            if match := TEST_LINE.match(line):
                finish(f"{suite}::{match[1]}", "passed" if match[2] == "ok" else "failed")
            elif line.startswith("test result: "):
                last_summary = line
            print(line, end="", flush=True)
    if process.returncode != 0 and "failed" not in outcomes.values():
        sys.exit(f"the tests of {suite} ended with exit code {process.returncode}")
    if last_summary.startswith(f"test result: ok. {len(names)} passed;"):
        # The output of a child process may have split the line of a test.
        for name in names:
            finish(name, "passed")
    return outcomes


def run_tests(scope: str, suite: str, arguments: list[str], again: bool) -> bool:
    sources = Sources()
    selected = list_tests(suite, arguments)
    if not selected:
        sys.exit(f"no test of {suite} matches: {' '.join(arguments)}")
    results = load_results(scope)
    due = [name for name in selected if again or not has_passed(results.get(name, []), sources.test_key(name))]
    print(f"{suite}: running {len(due)} tests; {len(selected) - len(due)} have passed on these sources.", flush=True)
    if not due:
        return True
    # The lab's tests take slots from one pool. A test that waits for them needs a thread, but no processor.
    options = ignore_options(arguments) + (["--test-threads=200"] if suite == "lab" else [])
    outcomes = run_and_record(scope, suite, due, options, sources)
    unpassed = [name for name in due if outcomes.get(name) != "passed"]
    for name in unpassed:
        print(f"NOT PASSED: {name}: {outcomes.get(name, 'it did not run')}")
    return not unpassed


def print_table(scopes: list[str]) -> bool:
    """Returns whether all these parts have passed on the current sources."""
    key = Sources().whole_key()
    row = "{:<24} {:<22} {:<17} {}".format
    print(row("part", "result", "time (UTC)", "commit"))
    all_passed = True
    for scope in scopes:
        results = load_results(scope).get(WHOLE_PART, [])
        all_passed &= has_passed(results, key)
        if results:
            result = latest_with_key(results, key) or results[-1]
            outcome = result.outcome if result.key == key else f"outdated ({result.outcome})"
            print(row(scope, outcome, result.time[:16], result.commit))
        else:
            print(row(scope, "not run", "-", "-"))
    return all_passed


def due_parts(scopes: list[str]) -> list[str]:
    """The parts that have not passed on the current sources, oldest result first. A killed part keeps its turn."""
    key = Sources().whole_key()
    results = {scope: load_results(scope).get(WHOLE_PART, []) for scope in scopes}

    def last_finish(scope: str) -> str:
        return max((result.time for result in results[scope] if result.outcome != "unfinished"), default="")

    return sorted((scope for scope in scopes if not has_passed(results[scope], key)), key=last_finish)


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(dest="command", required=True)
    test = commands.add_parser("test", help="run and record the tests that the arguments of the test program select")
    test.add_argument("--again", action="store_true", help="also repeat the tests that have passed")
    test.add_argument("scope")
    test.add_argument("suite", choices=["lab", "program"])
    test.add_argument("arguments", nargs=argparse.REMAINDER)
    part = commands.add_parser("record", help="record the outcome of a whole part")
    part.add_argument("outcome", choices=["unfinished", "passed", "failed"])
    part.add_argument("scope")
    part.add_argument("key")
    commands.add_parser("key", help="print the key of all sources")
    commands.add_parser("product-key", help="print the key of the binary's sources")
    commands.add_parser("table", help="print the results of parts").add_argument("scopes", nargs="+")
    commands.add_parser("due", help="list the parts that must run, oldest first").add_argument("scopes", nargs="+")
    args = parser.parse_args()
    match args.command:
        case "test":
            return run_tests(args.scope, args.suite, args.arguments, args.again)
        case "table":
            return print_table(args.scopes)
        case "record":
            record(args.outcome, args.scope, WHOLE_PART, args.key)
        case "key":
            print(Sources().whole_key())
        case "product-key":
            print(Sources().product_key())
        case "due":
            print(*due_parts(args.scopes), sep="\n")
    return True


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
