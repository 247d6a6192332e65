"""Translates the decision about calls, from intentions and workload policies, into access control."""
