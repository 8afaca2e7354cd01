"""pymemcache's own integration tests, which its package contains."""

import sys
from pathlib import Path

import pymemcache
import pytest
from checks import HOST, PORT


class Reporter:
    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        name = report.nodeid.partition("::")[2]
        if report.failed:
            print(f"\nfailed: {name}: {report.longreprtext.splitlines()[-1]}")
        elif report.passed and report.when == "call":
            print(f"\npassed: {name}")


tests = Path(pymemcache.__file__).parent / "test"
# An empty configuration, so that none is looked for around the package.
Path("pytest.ini").touch()
sys.exit(pytest.main([str(tests / "test_integration.py"), "-c", "pytest.ini", f"--rootdir={tests}", f"--confcutdir={tests}",
                      "-p", "no:cacheprovider", "--disable-warnings", "--tb=short", f"--server={HOST}", f"--port={PORT}"],
                     plugins=[Reporter()]))
