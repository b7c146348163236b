"""The client of the wire protocol: connections, routes, sessions and retries."""
