"""A pytest plugin that applies the exceptions and prints the same lines as compat.tcl.

The name of a test is `FILE::FUNCTION`, such as `test_commands::test_blpop`.
"""

import re
from fnmatch import fnmatchcase
from pathlib import Path

import pytest


def pytest_addoption(parser):
    parser.addoption("--exceptions", help="the path of compat-exceptions.txt")


def pytest_configure(config):
    config.pluginmanager.register(Report(Path(config.getoption("--exceptions"))))


def name_of(node_id):
    path, *_classes, function = node_id.split("[")[0].split("::")
    return f"{Path(path).stem}::{function}"


class Report:
    def __init__(self, exceptions):
        self.rules = []
        # The result and its detail for each test that has run.
        self.results = {}
        for line in exceptions.read_text().splitlines():
            if line.startswith("Reason: "):
                reason = line.removeprefix("Reason: ")
            elif line.startswith(" "):
                kind, pattern = line.split(maxsplit=1)
                self.rules.append((kind, pattern, reason))

    def reason(self, wanted_kind, node_id):
        """Returns the reason of the first rule of this kind that matches the test, or None."""
        for kind, pattern, reason in self.rules:
            if kind == wanted_kind and fnmatchcase(name_of(node_id).lower(), pattern.lower()):
                return reason
        return None

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items):
        for item in items:
            if reason := self.reason("skip", item.nodeid):
                item.add_marker(pytest.mark.skip(reason))

    def pytest_runtest_logreport(self, report):
        """Receives a test's setup, call and teardown reports. The first failure counts."""
        test = report.nodeid
        if test in self.results and self.results[test][0] != "passed":
            return
        if report.failed and (reason := self.reason("fails", test)):
            self.results[test] = ("excepted", reason)
        elif report.failed:
            crash = getattr(report.longrepr, "reprcrash", None)
            self.results[test] = ("failed", crash.message if crash else report.longreprtext)
        elif report.skipped:
            # The suite itself skips tests for newer Redis releases. The table omits them.
            reason = self.reason("skip", test)
            is_excepted = reason is not None and reason in report.longreprtext
            self.results[test] = ("excepted", reason) if is_excepted else ("skipped", "")
        elif report.when == "call":
            self.results[test] = ("passed", "")

    def pytest_sessionfinish(self, session):
        print()
        for test, (result, detail) in self.results.items():
            print(result, name_of(test), re.sub(r"[^ -~]+", " ", detail)[:300], sep="\t")
        # With this, a nonzero exit code always means that pytest did not finish.
        if session.exitstatus == pytest.ExitCode.TESTS_FAILED:
            session.exitstatus = pytest.ExitCode.OK
