"""Parses numbers and booleans in the query string like Go's strconv, with the same error messages."""

import re
from typing import NoReturn

from agent.http.routing import HttpError
from model.go.booleans import BOOLEANS, TRUE


def parse_unsigned(text: str, status: int = 500, prefix: str = "") -> int:
    """Parse a number from 0 up to 2**64-1. Raises HttpError."""
    if not re.fullmatch(r"[0-9]+", text, re.ASCII):
        _refuse("ParseUint", text, "invalid syntax", status, prefix)
    value = int(text) if len(text) < 100 else 1 << 64
    if value >= 1 << 64:
        _refuse("ParseUint", text, "value out of range", status, prefix)
    return value


def parse_signed(text: str, prefix: str = "") -> int:
    """Parse a signed number of 64 bits. Raises HttpError."""
    if not re.fullmatch(r"[+-]?[0-9]+", text, re.ASCII):
        _refuse("Atoi", text, "invalid syntax", 500, prefix)
    value = int(text) if len(text) < 100 else 1 << 64
    if not -(1 << 63) <= value < 1 << 63:
        _refuse("Atoi", text, "value out of range", 500, prefix)
    return value


def parse_bool(text: str, prefix: str = "") -> bool:
    """Parse a boolean; an empty string is false. Raises HttpError."""
    if text and text not in BOOLEANS:
        _refuse("ParseBool", text, "invalid syntax", 500, prefix)
    return text in TRUE


def _refuse(function: str, text: str, reason: str, status: int, prefix: str) -> NoReturn:
    quoted = text.replace("\\", "\\\\").replace('"', '\\"')
    raise HttpError(status, f'{prefix}strconv.{function}: parsing "{quoted}": {reason}')
