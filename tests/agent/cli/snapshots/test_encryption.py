"""Encrypted snapshot files."""

import errno
import io
import os

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from agent.cli.errors import CommandError
from agent.cli.snapshots.encryption import create_identity, encrypt, parse_recipients
from agent.cli.snapshots.files import encrypted_for, open_snapshot

CONTENT = os.urandom(200_000)


def create_ssh_identity():
    key = Ed25519PrivateKey.generate()
    private = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.OpenSSH, serialization.NoEncryption()
    )
    public = key.public_key().public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH)
    return private.decode(), f"{public.decode()} operator@laptop\n"


def save(path, *public_keys):
    with path.open("w+b") as file, encrypted_for(parse_recipients(public_keys), file, path.parent) as plain:
        plain.write(CONTENT)
    return path


def read(path, private_key, encoding="utf-8"):
    path.with_name("key").write_text(private_key, encoding)
    with open_snapshot(path, str(path.with_name("key"))) as file:
        return file.read()


def test_each_recipient_can_decrypt(tmp_path):
    (first, first_public), (second, second_public) = create_identity(), create_ssh_identity()
    path = save(tmp_path / "a.snap", first_public, second_public)
    assert CONTENT[:100] not in path.read_bytes() and os.listdir(tmp_path) == ["a.snap"]
    assert read(path, f"# created: today\r\n{first}\r\n", "utf-16") == read(path, second) == CONTENT


def test_wrong_keys_and_damaged_files_are_refused(tmp_path):
    private, public = create_identity()
    path = save(tmp_path / "a.snap", public)
    with pytest.raises(CommandError, match="is encrypted"), open_snapshot(path, ""):
        pass
    for key, problem in ((create_identity()[0], "another key"), (public, "a private key"), ("", "a private key")):
        with pytest.raises(CommandError, match=problem):
            read(path, key)
    path.write_bytes(path.read_bytes()[:-1])
    with pytest.raises(CommandError, match="incomplete"):
        read(path, private)


def test_a_private_key_is_no_recipient_and_is_not_repeated():
    private, _ = create_identity()
    with pytest.raises(CommandError, match="must be a public key") as refusal:
        parse_recipients([private])
    assert private not in str(refusal.value)


def test_a_full_disk_fails_the_encryption(tmp_path):
    if not os.path.exists("/dev/full"):
        pytest.skip("needs /dev/full")
    recipients = parse_recipients([create_identity()[1]])
    with pytest.raises(OSError), open("/dev/full", "wb") as file, encrypted_for(recipients, file, tmp_path) as plain:
        plain.write(CONTENT)


@pytest.mark.parametrize("size", [0, 1, 65535, 65536, 65537, 131072])
def test_a_write_that_fails_or_is_lost_at_the_very_end_is_noticed(tmp_path, size):
    recipients = parse_recipients([create_identity()[1], create_ssh_identity()[1]])

    def encrypt_with(lose):
        with (tmp_path / "a").open("w+b") as file:
            encrypt(io.BytesIO(CONTENT[:size]), file, recipients, lambda data: file.write(lose(file.tell(), data)))
            return file.tell()

    def fail(position, data):
        if position + len(data) > size:
            raise OSError(errno.ENOSPC, "full")
        return data

    assert encrypt_with(lambda position, data: data) > size
    with pytest.raises(OSError, match="full"):
        encrypt_with(fail)
    with pytest.raises(OSError, match="and not"):
        encrypt_with(lambda position, data: data[: max(0, size + 100 - position)])


def test_a_value_may_be_a_file_of_recipients(tmp_path):
    pairs = [create_ssh_identity(), create_ssh_identity(), create_identity()]
    path = save(tmp_path / "a.snap", "# The team\r\n" + "\r\n".join(public for _, public in pairs))
    assert all(read(path, private) == CONTENT for private, _ in pairs)
    for text in (
        " ".join(public.strip() for _, public in pairs[:2]),
        " ".join(public.strip() for _, public in pairs[1:]),
    ):
        with pytest.raises(CommandError, match="several keys on one line"):
            parse_recipients([text])
    for text, problem in (("", "has no key"), ("# nobody", "has no key"), (f"{pairs[2][1]}\nbob", "key 2 of 2")):
        with pytest.raises(CommandError, match=problem):
            parse_recipients([text])


def test_a_snapshot_in_place_of_the_key_is_not_read(tmp_path):
    path = save(tmp_path / "a.snap", create_identity()[1])
    with pytest.raises(CommandError, match="too large"):
        read(path, "#" * (2 << 20))
