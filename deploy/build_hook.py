"""Adds the manual to the wheel, and manual pages and shell completion generated from the table of commands."""

import sys
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

MANUAL = ("docs", "README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md")
"""Help texts and errors refer to these pages, so they lie beside the packages as they do in a checkout."""


class WheelHook(BuildHookInterface):  # type: ignore[type-arg]
    """Adds the files that belong to no package."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Called by hatchling before it builds."""
        sys.path.insert(0, self.root)
        from agent.cli.manual import generate_pages
        from agent.cli.shell_completion import SCRIPTS, SYSTEM_PATHS

        shared = {f"share/man/man1/{name}": text for name, text in generate_pages().items()}
        shared |= {SYSTEM_PATHS[shell]: script for shell, script in SCRIPTS.items()}
        self._made = tempfile.TemporaryDirectory()
        build_data["shared_data"].update(self._write(shared))
        if version != "editable":
            build_data["force_include"].update({name: f"lictor/{name}" for name in MANUAL})

    def _write(self, files: dict[str, str]) -> dict[str, str]:
        """Write texts to temporary files; returns the destination in the wheel for each path."""
        places = {}
        for place, text in files.items():
            path = Path(self._made.name, place.replace("/", "-"))
            path.write_text(text)
            path.chmod(0o644)
            places[str(path)] = place
        return places

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Called by hatchling when the wheel is written."""
        self._made.cleanup()
