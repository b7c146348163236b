"""Measures the memory of this process, for `--max-memory`."""

from __future__ import annotations

import mmap
import sys

MIB = 1024 * 1024


def resident_mb() -> float:
    """The resident memory on Linux, and its peak on another Unix."""
    if sys.platform == "linux":
        with open("/proc/self/statm", "rb", buffering=0) as file:
            resident_pages = int(file.read().split()[1])
        return resident_pages * mmap.PAGESIZE / MIB
    import resource  # Windows has no such module.

    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    # macOS counts in bytes, and the others in KiB.
    units_per_mib = MIB if sys.platform == "darwin" else 1024
    return peak / units_per_mib
