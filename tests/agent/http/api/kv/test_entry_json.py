"""Lists of keys have the bytes of `encode_json`, whatever was encoded before; and a change encodes few entries."""

import contextvars
import random

import msgspec
import pytest

from agent.http.api.kv import entry_json
from agent.http.api.kv.entry_json import BLOCK_LENGTH, encode_entries
from model.go.json import encode_json
from model.go.time import GoTime
from model.namespaces import NAMESPACES_IN_JSON
from model.store.clock_cache import ClockCache
from model.structs.kv import DirEntry

MAX_BYTES = 1 << 20


@pytest.fixture(autouse=True)
def own_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(entry_json, "ENTRY_BLOCKS", ClockCache(MAX_BYTES))


def random_entry(rng: random.Random) -> DirEntry:
    suffix = rng.choice(("",) * 200 + ("<&>", "é\u2028", '"\n', "\udcff"))
    return DirEntry(
        flags=rng.choice((0, 1, (1 << 64) - 1)),
        key=f"k{rng.randrange(600):03}{suffix}",
        lock_index=rng.randrange(2),
        session=rng.choice(("", "session")),
        value=rng.choice((None, b"", rng.randbytes(5))),
        create_index=rng.randrange(3),
        modify_index=rng.randrange(3),
        expiration_time=rng.choice((None, GoTime(), GoTime(1_700_000_000))),
        namespace=rng.choice(("", "", "", "shop")),
    )


def test_every_field_of_an_entry_is_shown() -> None:
    assert entry_json._ShownEntry.__struct_fields__ == (*DirEntry.__struct_fields__, "partition")


@pytest.mark.parametrize("seed", range(6))
def test_a_list_has_the_usual_bytes_after_any_changes(seed: int) -> None:
    def run() -> None:
        rng = random.Random(seed)
        rows = {(row.namespace, row.key): row for row in (random_entry(rng) for _ in range(rng.choice((3, 100, 500))))}
        for _ in range(60):
            row = random_entry(rng)
            rows[row.namespace, row.key] = row
            for key in rng.sample(sorted(rows), min(len(rows) - 1, rng.choice((0, 0, 1, 8)))):
                del rows[key]
            entries = [rows[key] for key in sorted(rows)][rng.choice((0, 0, 0, 1)) : rng.choice((None, None, 70))]
            NAMESPACES_IN_JSON.set(rng.random() < 0.2)
            pretty = rng.random() < 0.1
            assert encode_entries(entries, pretty) == encode_json(entries, pretty)

    contextvars.copy_context().run(run)


def test_a_change_encodes_only_its_block(monkeypatch: pytest.MonkeyPatch) -> None:
    entries, lengths, encode = [DirEntry(key=f"k{number:04}") for number in range(1000)], [], entry_json._encode
    for _ in range(2):
        encode_entries(entries, False)
    monkeypatch.setattr(entry_json, "_encode", lambda rows, pretty: lengths.append(len(rows)) or encode(rows, pretty))
    entries[500] = msgspec.structs.replace(entries[500], value=b"new")
    entries.insert(11, DirEntry(key="k0010a"))
    del entries[200]
    assert encode_entries(entries, False) == encode_json(entries)
    assert lengths == [BLOCK_LENGTH + 1, BLOCK_LENGTH - 1, BLOCK_LENGTH]


def test_the_blocks_are_bounded() -> None:
    for prefix in range(100):
        entries = [DirEntry(key=f"{prefix}/{number:03}", value=bytes(100)) for number in range(BLOCK_LENGTH)]
        for _ in range(2):
            encode_entries(entries, False)
    assert MAX_BYTES / 2 < entry_json.ENTRY_BLOCKS.bytes <= MAX_BYTES
