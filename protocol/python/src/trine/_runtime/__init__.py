"""Fits the client into its process: event loops, threads, forks, gevent and uWSGI."""
