"""Helm renders the chart's notes against a stand-in for Kubernetes that lists the pods."""

import json
import shutil
import subprocess
import tempfile
import threading
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

CHART = Path(__file__).resolve().parents[2] / "packages/helm/drave"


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


class ChartNotes(unittest.TestCase):
    def notes(self, nodes: str, *options: str) -> str:
        helm = shutil.which("helm")
        if not helm:
            print("\nskipped test: the chart's notes: scripts/install-tools --lints needs micromamba for helm")
            self.skipTest("no helm")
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
