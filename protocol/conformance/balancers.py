"""A real HAProxy or nginx before the nodes. Neither checks their health, so a bad node goes on getting its share of the requests."""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from nodes import HTTP, Cluster, until

PORT = 3401
# The timeouts are those of Debian's file. Without `maxconn`, HAProxy takes memory for as many files as it may open.
HAPROXY = """global
  maxconn 200
listen trine
  mode http
  timeout connect 5s
  timeout client 50s
  timeout server 50s
  bind {address}
{servers}
"""
# A node on a loopback address refuses the default `Host`, which is the name of the upstream.
NGINX = """daemon off;
master_process off;
pid nginx.pid;
events {{}}
http {{
  access_log off;
  client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
  upstream trine {{ {servers} }}
  server {{
    listen {address};
    location / {{ proxy_pass http://trine; proxy_set_header Host $host; }}
  }}
}}
"""
# The settings, the line for one node, and the flags before the file's name.
KINDS = {
    "haproxy": (HAPROXY, "  server {host} {host}:{port}", ["-db", "-f"]),
    "nginx": (NGINX, "server {host}:{port};", ["-e", "stderr", "-p", ".", "-c"]),
}


@asynccontextmanager
async def balancer(name: str, nodes: Cluster) -> AsyncIterator[str]:
    """Starts the balancer of this name on the first node's host, and yields its URL."""
    settings, server_line, flags = KINDS[name]
    address = f"{nodes.first}:{PORT}"
    servers = "\n".join(server_line.format(host=host, port=HTTP) for host in nodes.hosts)
    file = nodes.folder / f"{name}.conf"
    file.write_text(settings.format(address=address, servers=servers))
    # Debian has both in a folder that is only in root's path.
    program = shutil.which(name, path=f"{os.environ['PATH']}:/usr/sbin")
    assert program, f"{name} is not installed"
    with file.with_suffix(".log").open("ab") as log:
        process = await asyncio.create_subprocess_exec(program, *flags, file, cwd=nodes.folder, stdout=log, stderr=log)

    async def listens() -> bool:
        assert process.returncode is None, f"{name} has ended: {file.with_suffix('.log').read_text()}"
        with suppress(OSError):
            _, writer = await asyncio.open_connection(nodes.first, PORT)
            writer.close()
            return True
        return False

    try:
        await until(listens, True)
        yield f"http://{address}"
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()
