"""Parses configuration files in JSON. Bounded in size and depth; errors give the position."""

import codecs
import json
import math
import re
from collections.abc import Callable
from typing import Any, NoReturn

from model.budget import charge

MAX_JSON = 4 << 20
"""Maximum characters of a text."""

MAX_DEPTH = 32
"""Maximum nesting of objects and lists, including the outermost."""

_SURROGATE = re.compile(r"(\\\\|\\u[dD][89abAB]\w\w\\u[dD][c-fC-F]\w\w)|\\u[dD][89a-fA-F][0-9a-fA-F]{2}")
"""An escaped backslash or surrogate pair, which is preserved, or the escape of a lone surrogate."""


class HclError(ValueError):
    """Invalid configuration text, JSON or HCL; the message gives the position."""


def decode_text(raw: bytes) -> str:
    """Decode the bytes of a file: UTF-8, or UTF-16 that begins with a byte-order mark. Raises
    UnicodeDecodeError.
    """
    return raw.decode("utf-16" if raw[:2] in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE) else "utf-8-sig")


Pairs = Callable[[list[tuple[str, Any]]], dict[str, Any]]
"""Builds an object from its members."""


def parse_json_text(text: str, merge_pairs: Pairs = dict, lenient: bool = False) -> dict[str, Any]:
    """Parse a JSON object; blank text is an empty one. Raises HclError.

    `merge_pairs` handles duplicate keys; without it the last one wins. As in Go, a number that is too large is an error
    and a lone surrogate becomes U+FFFD; with `lenient`, the number is infinite and the surrogate stays.
    """
    if len(text) > MAX_JSON:
        raise HclError(f"the text has {len(text)} characters; the limit is {MAX_JSON}")
    charge(len(text) / 64)
    if not text.strip():
        return {}
    if not lenient:
        charge(text.count("\\") / 4)
        text = _SURROGATE.sub(lambda match: match[1] or r"\ufffd", text)
    try:
        value = json.loads(
            text,
            parse_float=float if lenient else _parse_finite,
            parse_constant=_reject_constant,
            object_pairs_hook=None if merge_pairs is dict else merge_pairs,
        )
    except json.JSONDecodeError as error:
        raise HclError(f"line {error.lineno}, column {error.colno}: {error.msg}") from None
    except HclError:
        raise
    except RecursionError:
        raise HclError("nested too deeply") from None
    except ValueError as error:  # a number of thousands of digits
        raise HclError(str(error)) from None
    if not isinstance(value, dict):
        raise HclError("the text is not an object")
    if _depth(value) > MAX_DEPTH:
        raise HclError("nested too deeply")
    return value


def _parse_finite(digits: str) -> float:
    number = float(digits)
    if math.isinf(number):
        raise HclError(f"the number {digits[:40]} is too large")
    return number


def _reject_constant(name: str) -> NoReturn:
    raise HclError(f"{name} is not a number")


def _depth(value: Any) -> int:
    layer, depth = [value], 0
    while layer and depth <= MAX_DEPTH:
        depth += 1
        layer = [
            child
            for item in layer
            for child in (item.values() if isinstance(item, dict) else item if isinstance(item, list) else ())
        ]
        layer = [child for child in layer if isinstance(child, dict | list)]
    return depth
