"""Stands in for cert-manager: writes the Secret that each Certificate of the chart asks for."""

from pathlib import Path

from control_plane import Object, apply, manifest, run

USAGES = {"client auth": "clientAuth", "server auth": "serverAuth"}


def issue(certificates: list[Object], folder: Path) -> None:
    """Makes each certificate with openssl, and applies its Secret. The files also stay in a folder with the Secret's name."""
    # The CA comes first, because it signs the others.
    specs = sorted((each["spec"] for each in certificates), key=lambda spec: "isCA" not in spec)
    ca_folder = folder / specs[0]["secretName"]
    for spec in specs:
        files = folder / spec["secretName"]
        files.mkdir(exist_ok=True)
        days = int(spec["duration"].removesuffix("h")) // 24
        command = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-{spec['privateKey']['size']} -noenc -days {days}".split()
        if files == ca_folder:
            command += ["-subj", f"/CN={spec['commonName']}"]
        else:
            command += [
                "-subj",
                f"/O={spec['subject']['organizations'][0]}",
                "-CA",
                f"{ca_folder}/tls.crt",
                "-CAkey",
                f"{ca_folder}/tls.key",
            ]
            extensions = [
                "basicConstraints=critical,CA:FALSE",
                "keyUsage=critical,digitalSignature",
                "extendedKeyUsage=" + ",".join(name for usage, name in USAGES.items() if usage in spec["usages"]),
                "subjectAltName=" + ",".join(f"DNS:{name}" for name in spec["dnsNames"]),
            ]
            for extension in extensions:
                command += ["-addext", extension]
        run(*command, "-keyout", files / "tls.key", "-out", files / "tls.crt")
        (files / "ca.crt").write_text((ca_folder / "tls.crt").read_text())
        apply(
            manifest(
                "v1", "Secret", files.name, type="kubernetes.io/tls", stringData={file.name: file.read_text() for file in files.iterdir()}
            )
        )
