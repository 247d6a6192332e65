"""Reads and merges configuration files and `-hcl` flags; unknown keys are errors with a suggestion."""

import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from agent.config.deprecations import find_implied, translate_deprecated
from agent.config.schema import SCHEMA, find_unknown_keys, merge_values, normalize_keys
from agent.config.settings import ConfigError
from model.go.errors import go_text
from model.parsers.config_json import MAX_JSON, HclError, decode_text, parse_json_text
from model.parsers.hcl import parse_hcl

MAX_FILES = 10_000
"""The maximum number of files in a configuration directory."""
_EXTENSIONS = (".json", ".hcl")
_HCL_FLAG = "flag -hcl"
_SINGULAR_KEYS = ("service", "check")
"""Their definitions follow those in the lists of the same file, and so win if an ID is repeated."""
_LIST_KEYS = ("services", "checks", "watches", "segments", "config_entries")


class ParsedSources(NamedTuple):
    """Names and contents of the sources in order, and a warning for each skipped file."""

    parsed: list[tuple[str, dict[str, Any]]]
    warnings: list[str]


def read_sources(sources: list[tuple[str, str]], config_format: str) -> ParsedSources:
    """Parse all sources. Raises ConfigError."""
    if config_format not in ("", "json", "hcl"):
        raise ConfigError("config: -config-format must be either 'hcl' or 'json'")
    result = ParsedSources([], [])
    for kind, value in sources:
        if kind == "hcl":
            result.parsed.append((_HCL_FLAG, _parse_text(_HCL_FLAG, value, "hcl")))
            continue
        if not value:
            result.warnings.append(f"-{kind} is empty, so the files of the current directory are read")
        path = Path(value)
        if not path.exists():
            raise ConfigError(f"config: ReadPath failed on {value}: open {value}: no such file or directory")
        if path.is_dir():
            for child in _list_files(path):
                if not child.exists():
                    result.warnings.append(f"skipping file {child}, it is a link to a missing file")
                elif not child.is_file():
                    result.warnings.append(f"skipping file {child}, it is not a regular file")
                elif child_format := config_format or find_format(child):
                    result.parsed.append((str(child), _read_file(child, child_format)))
                else:
                    reason = "extension must be .hcl or .json, or config format must be set"
                    result.warnings.append(f"skipping file {child}, {reason}")
        elif file_format := config_format or find_format(path):
            result.parsed.append((value, _read_file(path, file_format)))
        else:
            raise ConfigError(f"config: file {value} has unsupported extension: use .json or .hcl, or -config-format")
    return result


def find_format(path: Path) -> str:
    """Return "json", "hcl" or "". A link without an extension has that of its target."""
    extension = path.suffix or path.resolve().suffix
    return extension[1:] if extension in _EXTENSIONS else ""


def _read_file(path: Path, config_format: str) -> dict[str, Any]:
    try:
        raw = _read_bounded(path)
    except OSError as error:
        raise ConfigError(f"config: ReadFile failed on {path}: {go_text(error)}") from None
    if len(raw) > MAX_JSON:
        raise ConfigError(f"config: file {path} is too large: it has more than {MAX_JSON} bytes")
    try:
        text = decode_text(raw)
    except UnicodeDecodeError as error:
        raise ConfigError(f"config: file {path} is not UTF-8 text: byte {error.start} is not valid") from None
    if (position := text.find("\0")) >= 0:
        raise ConfigError(f"config: file {path} is not text: byte {position} is zero")
    return _parse_text(str(path), text, config_format)


def _read_bounded(path: Path) -> bytes:
    """Read a file, up to one byte past the limit. Pipes are read to the end; devices but /dev/null are rejected."""
    with path.open("rb") as file:
        kind = os.fstat(file.fileno()).st_mode
        if not (stat.S_ISREG(kind) or stat.S_ISFIFO(kind) or path.samefile(os.devnull)):
            raise OSError("it is neither a file nor a pipe")
        return file.read(MAX_JSON + 1)


def _parse_text(name: str, text: str, kind: str) -> dict[str, Any]:
    try:
        return parse_json_text(text) if kind == "json" else parse_hcl(text)
    except HclError as error:
        raise ConfigError(f"failed to parse {name}: {error}") from None


def _list_files(directory: Path) -> list[Path]:
    """Return the entries of a directory by name, without subdirectories."""
    try:
        children = sorted(directory.iterdir())
    except OSError as error:
        raise ConfigError(f"config: ReadDir failed on {directory}: {go_text(error)}") from None
    files = [child for child in children if not child.is_dir()]
    if len(files) > MAX_FILES:
        raise ConfigError(f"config: directory {directory} has {len(files)} files; the limit is {MAX_FILES}")
    return files


class MergedSettings(NamedTuple):
    """Settings with their current names, and warnings about deprecated ones."""

    values: dict[str, Any]
    warnings: list[str]


def merge_sources(sources: list[tuple[str, dict[str, Any]]]) -> MergedSettings:
    """Merge sources: later values win, lists are concatenated, maps are merged. Raises ConfigError."""
    merged: dict[str, Any] = {}
    implied_defaults: dict[str, Any] = {}
    fragments: dict[str, Any] = {}
    warnings: set[str] = set()
    for name, source in sources:
        problems = find_unknown_keys(source)
        if problems:
            joined = "\n\t".join(f"* {problem}" for problem in problems)
            noun = "error" if len(problems) == 1 else "errors"
            raise ConfigError(f"failed to parse {name}: {len(problems)} {noun} occurred:\n\t{joined}\n\n")
        try:
            normalized = normalize_keys(source, SCHEMA)
            settings, deprecation_warnings = translate_deprecated(normalized)
            for key in sorted(settings, key=lambda key: key in _SINGULAR_KEYS):
                _merge_key(merged, key, settings[key])
        except ConfigError as error:
            raise ConfigError(f"failed to parse {name}: {error}") from None
        implied_defaults.update(find_implied(normalized))
        warnings.update(deprecation_warnings)
        if name == _HCL_FLAG:
            fragments = merge_values(fragments, settings)
    for key in _find_overridden(fragments, merged):
        warnings.add(f"{key} of -hcl is overridden by a later file or by a flag; in Consul, -hcl takes precedence")
    return MergedSettings(merge_values(implied_defaults, merged), sorted(warnings))


def _find_overridden(settings: dict[str, Any], merged: dict[str, Any], path: str = "") -> Iterator[str]:
    """Yield the dotted names of the single values that differ in the merged settings."""
    for key, value in settings.items():
        result = merged.get(key, value)
        if isinstance(value, dict) and isinstance(result, dict):
            yield from _find_overridden(value, result, f"{path}{key}.")
        elif not isinstance(result, list) and result != value:
            yield path + key


def _merge_key(merged: dict[str, Any], key: str, value: Any) -> None:
    if key in _SINGULAR_KEYS:
        if isinstance(value, list) and len(value) > 1:
            raise ConfigError(f"{key}: use {key}s for more than one")
        key = f"{key}s"
    elif key == "config_entries":
        value = value.get("bootstrap") or []
    if key in _LIST_KEYS and isinstance(value, dict):
        value = [value]
    merged[key] = merge_values(merged[key], value) if key in merged else value
