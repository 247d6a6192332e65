"""Prints findings."""

from agent.cli.commands.migrate.findings import Finding
from agent.cli.terminal import printable, printable_lines


def to_rows(findings: list[Finding]) -> list[dict[str, str]]:
    """Return findings as JSON has them."""
    return [{key.capitalize(): value for key, value in finding._asdict().items()} for finding in findings]


def print_findings(findings: list[Finding], titles: dict[str, str]) -> None:
    """Print findings under the titles of their levels."""
    for level, title in titles.items():
        matching = [finding for finding in findings if finding.level == level]
        if matching:
            print(f"\n{title}")
        for finding in matching:
            print(f"  {printable(finding.subject)}: {printable_lines(finding.text)}")
            if finding.advice:
                print(f"      {finding.advice}")
