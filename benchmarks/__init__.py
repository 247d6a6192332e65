"""Benchmarks: CPU time, disk and memory, compared with a counterpart in the same run; see docs/benchmarks.md.

`./dev bench NAME` runs one module's `run` and prints its table; `measure`, `http_load` and `clusters` are shared
helpers.
"""
