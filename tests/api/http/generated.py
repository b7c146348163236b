#!/usr/bin/env python3
"""Generates clients from `/openapi.json` with default options, and runs the one in Go against a new cluster.

    tests/api/http/generated.py target/debug/trine

Needs `pip install openapi-generator-cli`, Java and Go. The clients in Java and TypeScript are read, and not compiled.
"""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from conformance import cluster

GENERATOR = Path(sys.executable).with_name("openapi-generator-cli")
JAVA_MODELS = "java/src/main/java/org/openapitools/client/model"
# What each file has to contain: requests have their queue, and answers keep members that they do not know.
EXPECTED = {
    **{f"{JAVA_MODELS}/{name}Request.java": "getQueue()" for name in ("Ack", "Nack", "Extend")},
    **{f"typescript-fetch/models/{name}Request.ts": "queue: string;" for name in ("Ack", "Nack", "Extend")},
    **{f"{JAVA_MODELS}/{name}.java": "putAdditionalProperty" for name in ("Delivery", "Failure", "ShownData")},
}


def run(*command: str | Path, cwd: Path) -> None:
    ended = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    if ended.returncode != 0:
        sys.exit(f"{' '.join(map(str, command))} has failed:\n{ended.stdout[-4000:]}{ended.stderr[-4000:]}")


def main() -> None:
    if len(sys.argv) != 2 or not Path(sys.argv[1]).is_file():
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as name, cluster(Path(sys.argv[1]).resolve(), name) as address:
        folder = Path(name)
        for language in ("go", "java", "typescript-fetch"):
            run(GENERATOR, "generate", "-i", f"{address}/openapi.json", "-g", language, "-o", language, cwd=folder)
        for file, text in EXPECTED.items():
            if text not in (folder / file).read_text():
                sys.exit(f"{file} lacks `{text}`")
        (folder / "go/try").mkdir()
        shutil.copy(Path(__file__).with_name("generated.go"), folder / "go/try")
        run("go", "run", "-mod=mod", "./try", address, cwd=folder / "go")
    print("the generated clients work")


if __name__ == "__main__":
    main()
