"""Who may call whom: intentions and workload policies, and the one decision that follows from them.

    decision       `decide`: the formula for the calls that are allowed, each denial with its reason
    authorization  its input, which is part of a proxy's snapshot; `rules` makes it from entries
    selection      the workload policies of an instance, and the settings that follow from them
    conditions     the keys of a policy's conditions; `identities` and `paths` say what their values match
    formulas       boolean formulas
    calls          decides about one call without Envoy: the built-in proxy, `explain`, dry runs
    summaries      decides about all calls of a caller; `index` does so for many services
    audit_mode     whether an intention in audit mode would change a decision
    revocation     whether new rules may deny a call that the earlier ones allowed

`mesh.envoy.policies` translates the formula for Envoy.
"""
