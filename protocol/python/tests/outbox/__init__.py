"""Tests on a Postgres of their own. They need the drivers, and the program of the nodes in TRINE."""
