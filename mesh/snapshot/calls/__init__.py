"""A proxy's calls to one service: its addresses, and what its entries ask of callers."""
