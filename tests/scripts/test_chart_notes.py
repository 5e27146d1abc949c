"""Helm renders the chart's manifests, and its notes against a stand-in for Kubernetes that lists the pods."""

import json
import shutil
import subprocess
import tempfile
import threading
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

CHART = Path(__file__).resolve().parents[2] / "packages/helm/drave"
OUTSIDE = "outside.enabled=true,outside.type=NodePort"
SECRETS = "brokerSecret=keys,clientSecret=keys"


def api_server(nodes: str) -> ThreadingHTTPServer:
    """Each letter of `nodes` is the node of one broker."""
    placed = {f"kafka-drave-{number}": node for number, node in enumerate(nodes)} | {"client": "a"}
    pods = [{"metadata": {"name": name}, "spec": {"nodeName": node}} for name, node in placed.items()]
    resource = {"name": "pods", "kind": "Pod", "namespaced": True, "verbs": ["list"]}
    responses: dict[str, object] = {
        "/version": {"major": "1", "minor": "34", "gitVersion": "v1.34.0"},
        "/api": {"kind": "APIVersions", "versions": ["v1"]},
        "/apis": {"kind": "APIGroupList", "groups": []},
        "/api/v1": {"kind": "APIResourceList", "groupVersion": "v1", "resources": [resource]},
        "/api/v1/namespaces/default/pods": {"kind": "PodList", "apiVersion": "v1", "items": pods},
    }

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = responses.get(self.path.split("?")[0], {})
            self.send_response_only(200 if body else 404)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

    return ThreadingHTTPServer(("127.0.0.1", 0), Handler)


def find_helm() -> str:
    helm = shutil.which("helm")
    if not helm:
        print("\nskipped test: the chart: scripts/install-tools --lints needs micromamba for helm")
        raise unittest.SkipTest("no helm")
    return helm


class ChartManifests(unittest.TestCase):
    def render(self, values: str, config: str = "") -> subprocess.CompletedProcess[str]:
        command = [find_helm(), "template", "kafka", str(CHART), f"--set={values}", "--values=-"]
        with tempfile.TemporaryDirectory() as home:
            file = json.dumps({"config": config})
            return subprocess.run(command, input=file, capture_output=True, text=True, env={"HOME": home}, check=False)

    def manifests(self, values: str, config: str = "") -> str:
        rendered = self.render(values, config)
        self.assertEqual(rendered.returncode, 0, rendered.stderr)
        return rendered.stdout

    def test_an_external_listener_is_never_plaintext_unless_chosen(self) -> None:
        self.assertIn("outside.protocol is missing", self.render(OUTSIDE).stderr)
        inherited = self.render(f"{OUTSIDE},{SECRETS},protocol=SASL_SSL,outside.protocol=PLAINTEXT")
        self.assertIn("set outside.protocol=SASL_SSL", inherited.stderr)
        self.assertIn("OUTSIDE:PLAINTEXT", self.manifests(f"{OUTSIDE},outside.protocol=PLAINTEXT"))

    def test_the_http_and_admin_ports_are_as_secure_as_the_best_listener(self) -> None:
        for values, protocol in [
            ("protocol=SSL", "SSL"),
            ("protocol=SASL_SSL", "SASL_SSL"),
            (f"{OUTSIDE},outside.protocol=SASL_SSL", "SASL_SSL"),
        ]:
            manifests = self.manifests(f"{SECRETS},serviceMonitor.enabled=true,{values}")
            for part in [f"DRAVE_HTTP_SECURITY_PROTOCOL:-{protocol}}}", "https://127.0.0.1:9644", "scheme: https"]:
                self.assertIn(part, manifests, values)
            self.assertNotIn("SASL_PLAINTEXT", manifests)
        chosen = self.manifests(f"{SECRETS},protocol=SASL_SSL", 'http.security.protocol = "PLAINTEXT"')
        for manifests in [chosen, self.manifests("replicas=3")]:
            self.assertIn("http://127.0.0.1:9644", manifests)

    def test_secured_clients_need_secured_peers_or_an_explicit_choice(self) -> None:
        for values in ["protocol=SSL,clientSecret=a", f"{OUTSIDE},outside.protocol=SASL_PLAINTEXT"]:
            self.assertIn("brokerSecret is missing", self.render(values).stderr)
            self.assertIn("DRAVE_PEER_SSL_KEYSTORE_LOCATION", self.manifests(f"{values},brokerSecret=a"))
            self.manifests(values, 'security.inter.broker.protocol = "PLAINTEXT"')

    def test_passwords_in_the_config_are_refused_and_not_printed(self) -> None:
        for config in [
            'ssl.key.password = "hunter2"',
            "rack = 'a'\n'peer_ssl_keystore_password'='hunter2'",
            '[ssl.keystore]\nkey = """\nhunter2"""',
            'ssl = {truststore.password = "hunter2"}',
            'console.schema.registry.url = "https://me:hunter2@registry"',
        ]:
            refusal = self.render("replicas=3", config).stderr
            self.assertIn("Put it into a Secret", refusal, config)
            self.assertNotIn("hunter2", refusal)
        for config in [
            'sasl.admin.password.file = "/keys/admin.password"',
            'ssl.key.password = "${env:KEY}"',
            '# ssl.key.password = "example"',
            'console.schema.registry.url = "https://registry:8081"',
        ]:
            self.manifests("replicas=3", config)

    def test_brokers_must_spread_over_the_nodes_that_accept_them(self) -> None:
        manifests = self.manifests("rack.enabled=true")
        self.assertRegex(manifests, r"hostname\s+whenUnsatisfiable: DoNotSchedule\s+#.*\s+nodeTaintsPolicy: Honor")
        self.assertRegex(manifests, r"zone\s+whenUnsatisfiable: ScheduleAnyway")
        self.assertNotIn("DoNotSchedule", self.manifests("spreadOverNodes=false"))


class ChartNotes(unittest.TestCase):
    def notes(self, nodes: str, *options: str) -> str:
        helm = find_helm()
        with tempfile.TemporaryDirectory() as home, api_server(nodes) as server:
            chart = Path(home, "chart")
            shutil.copytree(CHART, chart)
            for manifest in chart.glob("templates/*.yaml"):
                manifest.unlink()
            # `helm template` prints only manifests.
            (chart / "templates/notes.yaml").write_text('# {{ include "drave/templates/NOTES.txt" . | quote }}\n')
            threading.Thread(target=server.serve_forever, daemon=True).start()
            command = [helm, "template", "kafka", str(chart), "--dry-run=server", "--disable-openapi-validation", *options]
            try:
                address = f"--kube-apiserver=http://127.0.0.1:{server.server_port}"
                return subprocess.check_output([*command, address], text=True, env={"HOME": home}, timeout=300)
            finally:
                server.shutdown()

    def test_the_notes_say_when_one_node_holds_a_majority(self) -> None:
        self.assertIn("If one node holds a majority", self.notes(""))
        self.assertIn("node a runs 2 of 3 brokers, a majority", self.notes("aba", "--is-upgrade"))
        self.assertNotIn("WARNING", self.notes("abc", "--is-upgrade"))
        self.assertNotIn("WARNING", self.notes("aaa", "--is-upgrade", "--set=checkPlacement=false"))

    def test_the_notes_warn_of_the_maintenance_mode(self) -> None:
        self.assertIn("maintenance mode is on", self.notes("", "--set=maintenance=true"))
        self.assertNotIn("maintenance", self.notes("", "--set-string=maintenance=false"))
