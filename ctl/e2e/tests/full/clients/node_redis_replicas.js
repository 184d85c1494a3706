// Increments KEY and reads it from replicas, with the node-redis cluster client. Prints ok after
// COUNT rounds. A read must never return an older value than the last acknowledged increment.
// Arguments: KEY COUNT NODE…

const { createCluster } = require('redis');

const [key, count, ...nodes] = process.argv.slice(2);
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

async function main() {
  const rootNodes = nodes.map((node) => ({ url: `redis://${node}` }));
  const cluster = createCluster({ rootNodes, useReplicas: true });
  cluster.on('error', () => {});
  await cluster.connect();

  // node-redis queues commands for a dead node indefinitely, so time out after two seconds.
  const late = () => pause(2000).then(() => { throw new Error('late'); });
  let rounds = 0;
  while (rounds < Number(count)) {
    try {
      // After the timeout, node-redis may still send the old command to the next leader, after newer
      // commands. A late SET would restore an old value, so use INCR, which never lowers the value.
      const written = await Promise.race([cluster.incr(key), late()]);
      const read = Number(await Promise.race([cluster.get(key), late()]));
      if (read < written) throw new TypeError(`${written} was acknowledged, but a read returned ${read}`);
      rounds += 1;
    } catch (error) {
      if (error instanceof TypeError) throw error;
      await pause(50);
    }
    await pause(5);
  }
  console.log('ok');
  process.exit(0);
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
