"""The Catalog, Health, Coordinate, PreparedQuery and Internal services."""
