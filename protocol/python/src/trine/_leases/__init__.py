"""Renews the leases of locks and jobs, and stops the code that has lost one."""
