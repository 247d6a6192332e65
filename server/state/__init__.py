"""The replicated tables. Only `server.fsm` writes them; endpoints read them within one loop iteration.

`store.Store` has one attribute for each part of the state. Rows are frozen structs. A read records the topics that it
depended on, which `model.store.topics` builds, on its `Watch`; after each command the store fires exactly
the watches that have one of the changed topics. A part of the state is a `model.commands.StatePart`: it names the
commands that it applies and its records in a snapshot. No rule may be added here: existing logs must keep their meaning
(docs/decisions/old-logs.md).
"""
