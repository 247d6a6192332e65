"""Explains why a call from one service to another works or fails. Pure: the data comes through `facts.Cluster`.

    facts        the queries of a cluster: instances, chains, intentions, the state of proxies
    findings     the findings: a kind, a sentence and advice for each
    explain      `explain(call, cluster, now)` follows a call from the caller's proxy to the called instances
    traffic      what real calls have met lately
    envoy_dumps  what `troubleshoot` finds in the output of an Envoy's admin interface
    entries      a cluster of which only configuration entries are known, such as those of a directory

No mesh rule is implemented here: chains are compiled by `mesh.chains`, calls decided by `mesh.policies`,
instances chosen by `mesh.snapshot`. This package calls the same functions and describes their results.
"""
