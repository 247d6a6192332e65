"""A test that tries a failure again says so, and each run ends with the number of retries."""

import warnings
from collections.abc import Iterable


class Retry(UserWarning):
    """Something failed, and gets another try."""


def report_retry(names: Iterable[str], output: str) -> None:
    """Report what is about to be tried again, with the output of its failure."""
    for name in sorted(names):
        warnings.warn(f"{name}\n{output}", Retry, stacklevel=2)
        output = ""


class Tally:
    """Counts the retries of all workers."""

    def __init__(self) -> None:
        self._names: list[str] = []

    def pytest_warning_recorded(self, warning_message):
        if warning_message.category is Retry:
            self._names.append(str(warning_message.message).partition("\n")[0])

    def pytest_terminal_summary(self, terminalreporter):
        terminalreporter.write_line("\n  ".join([f"retries: {len(self._names)}", *self._names]))


def pytest_configure(config):
    config.addinivalue_line("filterwarnings", f"always::{__name__}.Retry")
    config.pluginmanager.register(Tally())
