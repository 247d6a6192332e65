"""A copy of a service's instances, kept current from the responses of `/v1/health/service/?blocks`. Pure.

A client agent sends only the blocks of rows that have changed. Servers and agents of release 0.7 send the whole list,
which counts as one block.
"""

import msgspec

from agent.balancer.selection import Instance
from http_client.api.protocol import ApiError

_Key = tuple[str, str]
_WHOLE_LIST = ""


class MissingBlockError(ApiError):
    """A response omits a block that the last one did not have, as after a restart of the agent: read without index."""


class _Blocks(msgspec.Struct, rename="pascal"):
    blocks: list[str]
    rows: dict[str, list[Instance]]


_DECODER = msgspec.json.Decoder(list[Instance] | _Blocks)


class InstanceList:
    """The instances by node and ID."""

    def __init__(self) -> None:
        self.rows: dict[_Key, Instance] = {}
        self._blocks: dict[str, list[_Key]] = {}
        self._before: dict[_Key, Instance | None] = {}
        """What the changed rows were at the last `take_changes`."""

    def read(self, body: bytes) -> None:
        """Apply a response, or raise DecodeError or MissingBlockError and change nothing."""
        response = _DECODER.decode(body)
        if isinstance(response, list):
            response = _Blocks([_WHOLE_LIST], {_WHOLE_LIST: response})
        kept = set(response.blocks) - response.rows.keys()
        if not kept <= self._blocks.keys():
            raise MissingBlockError("the response lacks a block of instances")
        changes: dict[_Key, Instance | None] = {}
        for digest in self._blocks.keys() - kept:
            changes |= dict.fromkeys(self._blocks.pop(digest))
        for digest, instances in response.rows.items():
            keys = self._blocks[digest] = [(instance.node.node, instance.service.id) for instance in instances]
            changes.update(zip(keys, instances, strict=True))
        for key, instance in changes.items():
            if instance != (old := self.rows.get(key)):
                if instance == self._before.setdefault(key, old):
                    del self._before[key]
                if instance is None:
                    del self.rows[key]
                else:
                    self.rows[key] = instance

    def take_changes(self) -> tuple[list[Instance], list[Instance]]:
        """Return the instances that were added and removed since the last call; a changed one is in both lists."""
        before, self._before = self._before, {}
        return [self.rows[key] for key in before if key in self.rows], list(filter(None, before.values()))
