// Uses the plain and Cluster clients of node-redis over TLS, and prints ok.
// Arguments: CA PASSWORD NODE

const { readFileSync } = require('fs');
const { createClient, createCluster } = require('redis');

const [ca, password, node] = process.argv.slice(2);
const url = `rediss://${node}`;
const options = { password, socket: { tls: true, ca: readFileSync(ca) } };

async function main() {
  const clients = [createClient({ url, ...options }), createCluster({ rootNodes: [{ url }], defaults: options })];
  for (const [index, client] of clients.entries()) {
    await client.connect();
    if ((await client.incr('node-redis')) !== index + 1) throw new Error('INCR');
  }
  console.log('ok');
  process.exit(0);
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
