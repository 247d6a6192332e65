"""The replicated tables. Only `server.fsm` writes them; endpoints read them within one loop iteration.

`store.Store` has one attribute for each part of the state. Rows are frozen structs. A part takes names as they are
spelled, and makes its keys from them with `model.names` and `model.store.row_keys`. A read tracks the topics that it
depends on (`model.store.topics`) on its `Watch`; after each command the store fires exactly the watches that have one
of the changed topics. A part is a `model.commands.StatePart`: it names the commands that it applies and its records in
a snapshot.

No rule may be added here: existing logs must keep their meaning (docs/decisions/old-logs.md).
"""
