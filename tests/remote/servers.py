"""The object stores. Each has the bucket `bucket`, and lists it without drave's code."""

import base64
import contextlib
import email.utils
import hmac
import json
import os
import re
import socket
import socketserver
import subprocess
import threading
import time
import urllib.request

PORT, PROXY_PORT = 19000, 19001
ADDRESS = f"127.0.0.1:{PORT}"
USER = "drave"
SECRET = base64.b64encode(b"the right secret").decode()
WRONG_SECRET = base64.b64encode(b"the wrong secret").decode()
# Without the user's cloud credentials, proxies and drave settings.
ENVIRONMENT = {"PATH": os.environ["PATH"]}
DATA_OBJECT = re.compile(r"data/\w\w/\w{16}-\w{32}")


def wait_for(what, condition):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.2)


def http(method, path, headers, body=None):
    request = urllib.request.Request(f"http://{ADDRESS}{path}", body, headers, method=method)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(request, timeout=60) as response:
        return response.read().decode()


class Proxy(socketserver.ThreadingTCPServer):
    """Changes one byte of the first data object that is uploaded."""

    allow_reuse_address = daemon_threads = True
    has_corrupted = was_refused = False

    def finish_request(self, client, _):
        with socket.create_connection(("127.0.0.1", PORT)) as server:
            threading.Thread(target=self.copy, args=(server, client), daemon=True).start()
            self.copy(client, server)

    def copy(self, source, target):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 20):
                if not self.has_corrupted and b"DRAVE-D" in data:
                    self.has_corrupted, data = True, data.replace(b"DRAVE-D", b"DRAVE-X", 1)
                self.was_refused |= self.has_corrupted and data.startswith(b"HTTP/1.1 400")
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)


class Store:
    """A server that runs until `stack` is closed."""

    checks_credentials = True
    proxy = None

    def __init__(self, home, stack):
        self.home, self.stack = home, stack
        self.root, self.credentials_file = home / "store", home / "credentials"
        (self.root / "bucket").mkdir(parents=True)
        self.settings = {"ENDPOINT": f"http://{ADDRESS}", "CREDENTIALS_FILE": self.credentials_file}
        self.start()
        self.set_secret(SECRET)

    def serve(self, command, **variables):
        with open(self.home / "store.log", "w") as log:
            env = {**ENVIRONMENT, "HOME": self.home, **variables}
            server = subprocess.Popen(command.split(), cwd=self.home, env=env, stdout=log, stderr=log)
        self.stack.enter_context(server)
        self.stack.callback(server.kill)

        def is_listening():
            assert server.poll() is None, "the server has exited"
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", PORT)) == 0

        wait_for("the server", is_listening)

    def add_proxy(self):
        self.proxy = self.stack.enter_context(Proxy(("127.0.0.1", PROXY_PORT), None))
        threading.Thread(target=self.proxy.serve_forever, daemon=True).start()
        self.stack.callback(self.proxy.shutdown)
        self.settings["ENDPOINT"] = f"http://127.0.0.1:{PROXY_PORT}"

    def openssl(self, arguments):
        command = ["openssl", *arguments.split()]
        return subprocess.run(command, cwd=self.home, check=True, capture_output=True, text=True).stdout

    def set_secret(self, secret):
        self.credentials_file.write_text(self.credentials(secret))

    def credentials(self, secret):
        return f"[default]\naws_access_key_id = {USER}\naws_secret_access_key = {secret}\n"

    def listing(self):
        walk = os.walk(self.root / "bucket")
        return " ".join(f"{folder}/{name}" for folder, _, names in walk for name in names)

    def data_objects(self):
        return set(DATA_OBJECT.findall(self.listing()))


class Directory(Store):
    checks_credentials = False

    def start(self):
        self.base, self.settings = f"file://{self.root}/", {}


class Minio(Store):
    base = "s3://"

    def start(self):
        self.start_minio()
        self.add_proxy()

    def start_minio(self):
        command = f"minio server store --address {ADDRESS} --certs-dir certs"
        self.serve(
            command, MINIO_ROOT_USER=USER, MINIO_ROOT_PASSWORD=SECRET, MINIO_UPDATE="off", MINIO_BROWSER="off"
        )
        wait_for("MinIO", lambda: "API:" in (self.home / "store.log").read_text())


class MinioWithTls(Minio):
    def start(self):
        (self.home / "certs").mkdir()
        new = "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
        self.openssl(f"{new} -subj /CN=ca -keyout ca.key -out ca.pem")
        self.openssl(
            f"{new} -subj /CN=minio -CA ca.pem -CAkey ca.key -keyout certs/private.key -out certs/public.crt"
            " -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE"
        )
        self.start_minio()
        self.settings.update(ENDPOINT=f"https://localhost:{PORT}", CA_FILE=self.home / "ca.pem")


class Versity(Store):
    base = "s3://"

    def start(self):
        self.serve(
            f"versitygw --access {USER} --secret {SECRET} --region eu-west-1 --port {ADDRESS} posix {self.root}"
        )
        self.settings["REGION"] = "eu-west-1"
        self.add_proxy()


class Azurite(Store):
    base = "az://"

    def start(self):
        options = "--disableTelemetry --skipApiVersionCheck --inMemoryPersistence"
        self.serve(
            f"azurite-blob --blobHost 127.0.0.1 --blobPort {PORT} {options}",
            AZURITE_ACCOUNTS=f"{USER}:{SECRET}",
        )
        self.add_proxy()
        self.settings["ENDPOINT"] += f"/{USER}"
        self.call("PUT", "restype=container")

    def credentials(self, secret):
        return f"DefaultEndpointsProtocol=http;AccountName={USER};AccountKey={secret}\n"

    def listing(self):
        return self.call("GET", "comp=list&restype=container")

    def call(self, method, query):
        headers = {"x-ms-date": email.utils.formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
        lines = [method, *[""] * 11, *map(":".join, headers.items()), f"/{USER}/{USER}/bucket"]
        text = "\n".join(lines + query.replace("=", ":").split("&"))
        signature = base64.b64encode(hmac.digest(base64.b64decode(SECRET), text.encode(), "sha256"))
        headers["Authorization"] = f"SharedKey {USER}:{signature.decode()}"
        return http(method, f"/{USER}/bucket?{query}", headers)


class FakeGcs(Store):
    base = "gs://"
    checks_credentials = False

    def start(self):
        self.serve(
            f"fake-gcs-server -scheme http -host 127.0.0.1 -port {PORT} -public-host 127.0.0.1 -backend memory -data store"
        )
        self.add_proxy()

    def credentials(self, _):
        key = {"private_key": self.openssl("genrsa 2048"), "private_key_id": "1"}
        return json.dumps({"type": "service_account", "client_email": "drave@example.com", **key}, indent=2)

    def listing(self):
        return http("GET", "/storage/v1/b/bucket/o", {})


STORES = {
    "file": Directory,
    "minio": Minio,
    "minio-tls": MinioWithTls,
    "versitygw": Versity,
    "azurite": Azurite,
    "fake-gcs": FakeGcs,
}
