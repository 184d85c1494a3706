"""This cluster, with its default settings."""

import hashlib
import json
import secrets
import subprocess
from http.client import HTTPConnection, HTTPException

from network import CLIENTS_ADDRESS, LEARNER, PORT, VOTERS, Host
from processes import run, wait_until
from store import PASSWORD, Store

PEER_PORT = 7380
HTTP_PORT = 7381

NODE_TOML = """\
schema = 1
cluster = "failover"
cluster_uuid = "{uuid}"
id = {host.id}
name = "{host.name}"
data_dir = "{folder}/data"

[listen]
{addresses}

[security]
scrape_from = ["{clients}/32"]
"""

MEMBER_TOML = """
[[member]]
id = {host.id}
name = "{host.name}"
role = "{role}"
incarnation = "{identity[incarnation]}"
public_key = "{identity[public_key]}"
{addresses}
"""


class Cluster(Store):
    sentinel_port = PORT

    def __init__(self, folder, program, fixed_host):
        super().__init__(folder)
        self.program = program
        self.fixed_host = fixed_host
        self.hosts = [*VOTERS, LEARNER] if fixed_host == LEARNER else VOTERS

    def create(self):
        uuid = secrets.token_hex(16)
        members = f'cluster_uuid = "{uuid}"\n'
        for host in self.hosts:
            members += self._format(host, uuid)
        for host in self.hosts:
            (self.folder / host.name / "members.toml").write_text(members)
            self.start(host)
        wait_until("the cluster has a user", self._add_user)

    def command(self, host):
        return [self.program, "--config", self.folder / host.name / "node.toml"]

    def leader_according_to(self, host):
        leader = _status(host).get("leader")
        return leader and Host(leader)

    def is_healthy(self):
        for host in self.hosts:
            if _page(host, "/readyz") is None:
                return False
            connected = [peer for peer in _status(host).get("peers", []) if peer["connected"]]
            if len(connected) < len(self.hosts) - 1:
                return False
        return True

    def ask_for_new_leader(self):
        leader = self.wait_for_leader()
        successor = next(host for host in VOTERS if host not in [leader, self.fixed_host])
        transfer = [*self.command(leader), "admin", "transfer", str(successor.id)]

        def is_transferred():
            return self.leader() == successor or subprocess.run(transfer, capture_output=True).returncode == 0

        # An attempt fails if a disk is slow at that moment.
        wait_until(f"{leader.name} has transferred its leadership to {successor.name}", is_transferred)

    def _add_user(self):
        """Returns whether the user exists now. A repeated request has no effect, because it names revision 0."""
        user = [*self.command(self.hosts[0]), "admin", "user"]
        digest = hashlib.sha256(PASSWORD.encode()).hexdigest()
        subprocess.run([*user, "add", "0", "app", digest, "~* &* +@all"], capture_output=True)
        listed = subprocess.run([*user, "list"], capture_output=True)
        return listed.returncode == 0 and bool(json.loads(listed.stdout)["users"])

    def _format(self, host, uuid):
        """Creates the settings and the data folder of a node. Returns its part of `members.toml`."""
        folder = self.folder / host.name
        folder.mkdir()
        ports = {"client": PORT, "peer": PEER_PORT, "http": HTTP_PORT}
        addresses = "\n".join(f'{name} = "{host.address}:{port}"' for name, port in ports.items())
        settings = NODE_TOML.format(
            uuid=uuid, host=host, folder=folder, addresses=addresses, clients=CLIENTS_ADDRESS
        )
        (folder / "node.toml").write_text(settings)
        run(*self.command(host), "format")
        identity = json.loads(run(*self.command(host), "identity"))
        role = "learner" if host == LEARNER else "voter"
        return MEMBER_TOML.format(host=host, role=role, identity=identity, addresses=addresses)


def _status(host):
    return json.loads(_page(host, "/status") or "{}")


def _page(host, path):
    """Returns None if the node does not answer with the code 200."""
    connection = HTTPConnection(host.address, HTTP_PORT, timeout=0.5)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.read() if response.status == 200 else None
    except (OSError, HTTPException):
        return None
    finally:
        connection.close()
