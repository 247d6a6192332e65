"""The DNS interface: names under the agent's domain become catalog queries, and their results become records.

server        UDP and TCP
packet_cache  caches responses while the replies they were built from are valid
known_names   answers for names that were resolved before, whatever the query's cookie and case, without a task
missing_names denies names that do not exist, with one call for the queries that arrive together
answer        resolves one query, from its bytes to its response
names         a query's name -> what to look up, pure
reads         a query's name -> its zone and the arguments of its read, pure
rotation      a reply -> its healthy instances and their order
records       instances and nodes -> their resource records, pure
sections      instances -> the bytes of their records, each encoded once, pure
wire          bytes -> question, response -> bytes truncated to fit, pure
recursors     forwards other names to other servers, and asks them for the addresses of hosts
lookups       the queries for those addresses and their responses, with dnslib, pure
"""
