"""Keeps an agent from a data directory in which a later release has stored something that this one would damage."""

import json
from pathlib import Path

from agent.config.settings import ConfigError
from model.compat.log_formats import CURRENT_FORMAT, describe_newer_data
from model.go.errors import go_text

FILE = "required-format.json"
"""With `Format`, `Release` and `Reason`. A release writes it before it first stores such a thing; 0.9 has none."""


def require_known_format(directory: Path) -> None:
    """Raise ConfigError unless this release may use a directory."""
    try:
        required = json.loads((directory / FILE).read_bytes())
        is_newer, release, reason = int(required["Format"]) > CURRENT_FORMAT, required["Release"], required["Reason"]
    except FileNotFoundError:
        return
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise ConfigError(f"cannot tell which release {directory} needs: {FILE}: {go_text(error)}") from None
    if is_newer:
        raise ConfigError(f"data_dir {directory}: {describe_newer_data(str(reason), str(release))}")
