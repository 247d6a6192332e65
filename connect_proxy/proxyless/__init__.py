"""What runs beside a gRPC program in place of a proxy: it keeps the token, and is not in the path of calls."""
