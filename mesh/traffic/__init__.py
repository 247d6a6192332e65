"""Traffic statistics: what proxies count, how it is kept, and what follows from it. Pure.

observations  what one proxy has counted, in its own terms
latency       the buckets of histograms, and their percentiles
counts        the counts of one series in one period
reports       what agents send to servers
attribution   from a proxy's clusters and certificates to pairs of services
timeline      the counts of one series over a day, compressed
store         all series of a server, within a bound of memory
summaries     pairs, services and time series, from the counts of both ends of each call
prometheus    the same for Prometheus
access        what intentions and policies decide about observed calls
verdicts      the bodies of dry runs and suggestions
dry_run       the observed calls that a change would deny
suggestions   the intentions that observed calls need, and the unused ones
sidecars      the Sidecar documents that narrow proxies to the observed calls
"""
