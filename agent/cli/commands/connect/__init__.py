"""Commands for the mesh: `connect …`, `explain`, `intention …`, `peering …` and `troubleshoot …`."""
