"""Peers, the secrets of the connections to them, and their trust bundles.

Imports from a peer are in a separate catalog (`server.state.catalog`).
"""

from collections.abc import Callable

import msgspec

from model.commands import Command, CommandType, Record
from model.errors import RpcError
from model.store import topics
from model.store.tables import Indexes, Journal, Table
from model.store.watches import Watch
from model.structs.messages.peering_messages import (
    BUNDLE,
    BUNDLE_WRITE,
    BY_ID,
    BY_NAME,
    PEERING,
    SECRETS,
    SECRETS_STEP,
    WRITE,
    SecretsStep,
)
from model.structs.peering import (
    DELETING,
    TERMINATED,
    ConsulPeering,
    Peering,
    PeeringDelete,
    PeeringSecrets,
    PeeringTrustBundle,
    PeeringWrite,
)

PEERINGS = "peering"
BUNDLES = "peering-trust-bundles"
CONSUL_WRITE, CONSUL_DELETE, CONSUL_TERMINATE, CONSUL_BUNDLE, CONSUL_BUNDLE_DELETE, CONSUL_SECRETS = range(35, 41)
"""The types of Consul's commands about peerings."""


class Peerings:
    """The replicated state of all peerings."""

    def __init__(self, journal: Journal, indexes: Indexes) -> None:
        self._journal = journal
        self._indexes = indexes
        self.on_removed: list[Callable[[int, str], None]] = []
        """Called with index and name of a peer that was deleted, or has ended the peering."""
        self.rows: Table[str, Peering] = Table(journal, lambda row: row.id)
        self._by_name = self.rows.add_index(lambda row: (row.name,))
        self.secrets: Table[str, PeeringSecrets] = Table(journal, lambda row: row.peering_id)
        self.bundles: Table[str, PeeringTrustBundle] = Table(journal, lambda row: row.peer_name)

    def commands(self) -> list[Command]:
        """The commands that write and delete peerings, and write trust bundles."""
        return [
            Command(CommandType.PEERING, PeeringWrite, self.write),
            Command(CommandType.PEERING_DELETE, PeeringDelete, self.delete),
            Command(CommandType.PEERING_TRUST_BUNDLE, PeeringTrustBundle, self.put_bundle),
            Command(CommandType.CONSUL_PEERING, ConsulPeering, self.apply_consul_command),
        ]

    def records(self) -> list[Record]:
        """Peerings, bundles and secrets, each a raw string with protobuf in it."""
        return [
            Record(
                CommandType.PEERING, Peering, self.rows.snapshot, self._load, PEERING.encode, PEERING.decode_raw_string
            ),
            Record(
                CommandType.PEERING_TRUST_BUNDLE,
                PeeringTrustBundle,
                self.bundles.snapshot,
                self._load_bundle,
                BUNDLE.encode,
                BUNDLE.decode_raw_string,
            ),
            Record(
                CommandType.PEERING_SECRET,
                PeeringSecrets,
                self.secrets.snapshot,
                self.secrets.put,
                SECRETS.encode,
                SECRETS.decode_raw_string,
            ),
        ]

    def _load(self, row: Peering) -> None:
        self.rows.put(row)
        self._indexes.raise_to(row.modify_index, PEERINGS)

    def _load_bundle(self, row: PeeringTrustBundle) -> None:
        self.bundles.put(row)
        self._indexes.raise_to(row.modify_index, BUNDLES)

    def list_all(self, watch: Watch | None = None) -> tuple[list[Peering], int]:
        """Return all peerings, sorted by name, and the index to wait from."""
        if watch is not None:
            watch.track(topics.PEERINGS)
        return sorted(self.rows, key=lambda row: row.name), self._indexes.get(PEERINGS)

    def find_by_name(self, name: str, watch: Watch | None = None) -> Peering | None:
        """Return the peering with a peer, whatever its state."""
        if watch is not None:
            watch.track(topics.PEERINGS)
        matches = self._by_name.find(name)
        return matches[0] if matches else None

    def all_bundles(self, watch: Watch | None = None) -> tuple[list[PeeringTrustBundle], int]:
        """Return the trust bundles of all peers, and the index to wait from."""
        if watch is not None:
            watch.track(topics.TRUST_BUNDLES)
        return self.bundles.rows(), self._indexes.get(BUNDLES)

    def write(self, index: int, request: PeeringWrite) -> None:
        """Write a peering and its secrets. Raises RpcError when its name is taken, or it is being deleted."""
        row, secrets = request.peering, request.secrets
        if row is not None:
            same_name = self.find_by_name(row.name)
            if same_name is not None and same_name.id != row.id:
                raise RpcError(
                    f'a peering already exists with the name "{row.name}" and a different ID "{same_name.id}"'
                )
            old = self.rows.get(row.id)
            if old is not None and old.state == DELETING and row.state != DELETING:
                raise RpcError(f'cannot write to peering "{row.name}" that is marked for deletion')
            self.rows.put(
                msgspec.structs.replace(row, create_index=old.create_index if old else index, modify_index=index)
            )
            self._mark_changed(index)
            if row.state == TERMINATED:
                self._remove_imports(index, row.name)
        if secrets is not None:
            if secrets.peering_id not in self.rows:
                raise RpcError("peering is unknown")
            self.secrets.put(secrets)

    def delete(self, index: int, request: PeeringDelete) -> None:
        """Delete a peering."""
        row = self.rows.delete(request.id)
        self.secrets.delete(request.id)
        if row is not None:
            self._mark_changed(index)
            self._remove_imports(index, row.name)

    def _remove_imports(self, index: int, name: str) -> None:
        """Remove everything that came from a peer."""
        if self.bundles.delete(name) is not None:
            self._mark_bundles_changed(index)
        for hook in self.on_removed:
            hook(index, name)

    def put_bundle(self, index: int, bundle: PeeringTrustBundle) -> None:
        """Write the trust bundle of a peer."""
        if self.find_by_name(bundle.peer_name) is None:
            raise RpcError(f'unknown peer "{bundle.peer_name}"')
        old = self.bundles.get(bundle.peer_name)
        created = old.create_index if old else index
        self.bundles.put(msgspec.structs.replace(bundle, create_index=created, modify_index=index))
        self._mark_bundles_changed(index)

    def apply_consul_command(self, index: int, request: ConsulPeering) -> None:
        """Apply a command of Consul's log, in which secrets change step by step and deletions name the peer."""
        message, kind = request.message, request.kind
        if kind == CONSUL_WRITE:
            peering, step = WRITE.decode_raw_string(message)
            # Checked before anything is written: Consul does all of it or nothing.
            secrets = self._advance_secrets(step) if step is not None else None
            self.write(index, PeeringWrite(peering=peering))
            if secrets is not None:
                self.secrets.put(secrets)
        elif kind == CONSUL_SECRETS:
            self.secrets.put(self._advance_secrets(SECRETS_STEP.decode_raw_string(message)))
        elif kind == CONSUL_BUNDLE:
            if (bundle := BUNDLE_WRITE.decode_raw_string(message).bundle) is not None:
                self.put_bundle(index, bundle)
        elif kind == CONSUL_BUNDLE_DELETE:
            if self.bundles.delete(BY_NAME.decode_raw_string(message).name) is not None:
                self._mark_bundles_changed(index)
        elif kind == CONSUL_TERMINATE:
            if (row := self.rows.get(BY_ID.decode_raw_string(message).id)) is not None:
                self.write(index, PeeringWrite(peering=msgspec.structs.replace(row, state=TERMINATED)))
        elif (row := self.find_by_name(BY_NAME.decode_raw_string(message).name)) is not None:
            self.delete(index, PeeringDelete(id=row.id))

    def _advance_secrets(self, step: SecretsStep) -> PeeringSecrets:
        """Return the secrets after one step. Raises RpcError for a step that is out of sequence."""
        current = self.secrets.get(step.peering_id) or PeeringSecrets(peering_id=step.peering_id)
        if step.generated:
            return msgspec.structs.replace(current, establishment=step.generated)
        if step.pending:
            if step.exchanged != current.establishment:
                raise RpcError("invalid establishment secret")
            return msgspec.structs.replace(current, establishment="", pending=step.pending)
        if step.promoted and step.promoted != current.pending:
            raise RpcError("invalid pending stream secret")
        if secret := step.promoted or step.established:
            return msgspec.structs.replace(current, pending="", active=secret)
        return current

    def _mark_changed(self, index: int) -> None:
        self._indexes.set(index, PEERINGS)
        self._journal.touch(topics.PEERINGS)

    def _mark_bundles_changed(self, index: int) -> None:
        self._indexes.set(index, BUNDLES)
        self._journal.touch(topics.TRUST_BUNDLES)
