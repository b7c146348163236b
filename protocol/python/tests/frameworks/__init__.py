"""Tests that need nodes and the packages of `requirements.txt`. They run only by their pattern: `discover -t . -s tests -p 'with_*.py'`."""
