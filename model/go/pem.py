"""PEM as Go reads it."""


def compact_pem(text: str) -> bytes:
    """Return a text without blank lines, which Go skips, but Envoy and `cryptography` take for the end of headers."""
    return b"".join(line for line in text.encode("utf-8", "replace").splitlines(keepends=True) if line.strip())
