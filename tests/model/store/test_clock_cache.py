"""The admission of keys to a cache, and their expiry."""

from types import SimpleNamespace
from typing import Any

from model.store.clock_cache import MAX_COUNTED, Admission, ClockCache


def test_each_key_is_admitted_from_its_threshold_on() -> None:
    admission = Admission(3)
    assert [admission.admit(key) for key in (b"a", b"b", b"a", b"a", b"a", b"b")] == [False] * 3 + [True, True, False]


def test_counts_start_again_when_too_many_keys_were_seen() -> None:
    admission = Admission()
    for number in range(MAX_COUNTED):
        admission.admit(b"%d" % number)
    assert admission.admit(b"0")
    assert not admission.admit(b"one too many")
    assert not admission.admit(b"0")


def test_only_entries_that_were_used_since_the_last_sweep_stay() -> None:
    cache: ClockCache[Any] = ClockCache(1 << 20)
    for key in (b"used", b"unused"):
        cache.put(key, SimpleNamespace(used=key == b"used", close=lambda: None), 1)
    list(cache.expire())
    assert list(cache.entries) == [b"used"]
    list(cache.expire())
    assert not cache.entries and not cache.bytes
