"""Watches whether each proxy is up to date, and acts on `agent.proxies.states` where one is not.

Each data plane's connection gives a `links.ProxyLink` to a `records.ProxyRecord`, which outlives it. The `monitor`
looks at all records, compares those that may miss denials with their `references`, and the `reporter` tells the leader.
On the leader's request, `confirmation` establishes that proxies have a change.
"""
