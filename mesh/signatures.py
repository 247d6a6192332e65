"""Signs what an agent leaves with a proxy, and takes back from it after the proxy's token has been refused."""

import base64
import hmac

SIGNATURE_LENGTH = 20


class Signer:
    """Signs with the newest key, and accepts the one before it, too: a restore may replace the servers' key."""

    def __init__(self, key: bytes | None = None) -> None:
        self.key = key
        """None while there is none; nothing is signed then."""
        self._earlier_key: bytes | None = None

    def use_key(self, key: bytes | None) -> bool:
        """Sign with a key from now on, if there is one; returns whether that is a change."""
        if key is None or key == self.key:
            return False
        self.key, self._earlier_key = key, self.key
        return True

    def is_genuine(self, text: str, signature: str) -> bool:
        """Return whether a text has its signature."""
        keys = (key for key in (self.key, self._earlier_key) if key is not None)
        return any(hmac.compare_digest(sign(key, text).encode(), signature.encode()) for key in keys)


def sign(key: bytes | None, text: str) -> str:
    """Return the signature of a text, of `SIGNATURE_LENGTH` characters; "" without a key."""
    if key is None:
        return ""
    return base64.b32encode(hmac.digest(key, text.encode(), "sha256")).decode()[:SIGNATURE_LENGTH]
