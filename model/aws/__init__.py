"""AWS regions and request signatures, for logins, auto-join and buckets."""
