"""Whom certificates name, and files that cannot be used. `secure` has the connections."""

from __future__ import annotations

import json
import os
import ssl
import subprocess
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import trine
from trine._client.saved import secret, visible
from trine._client.tls import Identity, Tls, _Certificate, judge
from trine.errors import Unauthenticated


def shown(*names: str) -> dict[str, object]:
    """A result of `getpeercert`."""
    return {"subjectAltName": tuple(("DNS", name) for name in names)}


class Names(unittest.TestCase):
    def test_one_name_says_whose_a_certificate_is(self) -> None:
        for names, identity in [
            (["node1.main.trine.internal", "main.trine.internal", "db.example"], Identity("node1", "main", False)),
            (["Billing.client.main.trine.internal"], Identity("billing", "main", True)),
            (["eu.billing.client.main.trine.internal"], Identity("eu.billing", "main", True)),
            (["client.main.trine.internal"], Identity("client", "main", False)),
            (["node1.main.trine.internal", "node1.main.trine.internal"], Identity("node1", "main", False)),
            ([], None),
            (["main.trine.internal"], None),
            (["*.main.trine.internal"], None),
            (["a.b.main.trine.internal"], None),
            (["node1.main.nottrine.internal"], None),
            (["node1.main.trine.internal.example"], None),
            (["node1.main.trine.internal", "node2.main.trine.internal"], None),
        ]:
            with self.subTest(names):
                self.assertEqual(Identity.of(names), identity)

    def test_only_a_node_of_the_own_cluster_is_believed(self) -> None:
        own = Identity("billing", "main", True)
        judge(shown("node1.main.trine.internal"), own)
        judge(shown("node1.other.trine.internal"), None)
        for name, why in [
            ("node1.other.trine.internal", "node1 of cluster other, and the one of this client is for cluster main"),
            ("sales.client.main.trine.internal", "client sales of cluster main, which is no node"),
            ("db.example", "names no node"),
        ]:
            with self.subTest(name), self.assertRaisesRegex(Unauthenticated, why):
                judge(shown(name), own)


class Files(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def test_what_cannot_be_used_is_said_at_once(self) -> None:
        broken = ssl.DER_cert_to_PEM_cert(b"0\x03no!")
        for name, content, why in [
            ("gone.pem", None, "gone.pem: No such file"),
            ("empty.pem", "", "empty.pem: there is no CA certificate"),
            ("broken.pem", broken, "broken.pem: a certificate cannot be read"),
            ("large.pem", "x" * 2_000_000, "too large"),
        ]:
            with self.subTest(name):
                if content is not None:
                    (self.folder / name).write_text(content)
                with self.assertRaisesRegex(ValueError, why):
                    trine.connect(tls_dir=self.folder / name)
        with self.assertRaisesRegex(ValueError, "there are several .pem files"):
            Tls(self.folder)

    def test_the_random_bytes_of_a_key_identifier_are_not_read_as_values(self) -> None:
        def der(tag: int, *parts: bytes) -> bytes:
            content = b"".join(parts)
            return bytes([tag, len(content)]) + content

        identifier = der(0x30, der(0x06, b"\x55\x1d\x0e"), der(0x04, der(0x04, b"\x01\x00\x01")))
        names = der(0x30, der(0x06, b"\x55\x1d\x11"), der(0x04, der(0x30, der(0x82, b"a.example"))))
        certificate = der(0x30, der(0x30, der(0xA3, der(0x30, identifier, names))))
        self.assertEqual(_Certificate.read(certificate), _Certificate(["a.example"], is_ca=False, is_root=False, der=certificate))

    def test_secrets_are_read_as_the_table_says(self) -> None:
        file = self.folder / "token"
        for case in json.loads((Path(__file__).parents[2] / "tests/secrets.json").read_bytes()):
            file.write_bytes(case.get("file", "").encode(case.get("encoding", "utf-8")) * case.get("times", 1))
            path = str(file) if "file" in case else case.get("path", "")
            variables = {"TRINE_CREDENTIALS": case.get("variable", ""), "TRINE_CREDENTIALS_FILE": path}
            with self.subTest(case["case"]), mock.patch.dict(os.environ, variables):
                if "error" in case:
                    with self.assertRaisesRegex(ValueError, case["error"]) as raised:
                        trine.connect()
                    self.assertNotIn("sesame", f"{raised.exception} {raised.exception.__context__}")
                else:
                    sent = secret("", "")
                    self.assertEqual((sent.decode(), (visible(sent) or sent).decode()), (case["sent"], case["compared"]))

    def test_an_error_names_a_file_that_is_missing_in_its_directory(self) -> None:
        with self.assertRaisesRegex(ValueError, "/none: No such file"):
            trine.connect(credentials_file=self.folder / "none")


@unittest.skipUnless(os.environ.get("TRINE"), "TRINE names no binary")
class Saved(unittest.TestCase):
    """Certificates of `trine cert`, as editors save them."""

    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)
        for arguments in (["authority"], ["client", "billing"]):
            subprocess.run([os.environ["TRINE"], "cert", *arguments], cwd=self.folder, check=True, capture_output=True)
        self.file = self.folder / "billing.pem"
        self.text = self.file.read_text()

    def test_every_form_gives_the_identity(self) -> None:
        text = self.text
        forms = [text, "\ufeff" + text, text.replace("\n-----BEGIN", "-----BEGIN")]
        forms += [text.replace("\n", end) for end in ("\r\n", "\r", " \n", "\n\n", "\n  ")]
        for content in [*(form.encode() for form in forms), text.encode("utf-16")]:
            with self.subTest(content[:40]):
                self.file.write_bytes(content)
                self.assertEqual(Tls(self.file).latest().own, Identity("billing", "main", True))

    def test_a_part_of_an_identity_is_an_error(self) -> None:
        self.assertIsNone(Tls(self.folder / "authority.pem").latest().own)
        rest = self.text.partition("-----END CERTIFICATE-----\n")[2]
        self.file.write_text(rest)
        with self.assertRaisesRegex(ValueError, "no certificate of a node or client"):
            Tls(self.file)
        (self.folder / "ca.crt").write_text(rest.partition("-----END PRIVATE KEY-----\n")[2])
        self.assertIsNone(Tls(self.folder).latest().own)
        (self.folder / "tls.key").write_text(self.text)
        with self.assertRaisesRegex(ValueError, "tls.crt: No such file"):
            Tls(self.folder)
        (self.folder / "tls.crt").write_text("")
        with self.assertRaisesRegex(ValueError, "no certificate of a node or client"):
            Tls(self.folder)


if __name__ == "__main__":
    unittest.main()
