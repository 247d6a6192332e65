"""The formats of SPIFFE's standards: bundles, JWT-SVIDs, and the keys that sign those. Imported at their first use."""
