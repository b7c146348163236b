"""What `Cache` and cached functions are built from."""
