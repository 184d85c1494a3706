// Increments KEY with node-redis as a plain client until a reply is not the next number, then prints how
// far that reply exceeds the expected one. Arguments: KEY ADDRESS

const { createClient } = require('redis');

const [key, address] = process.argv.slice(2);

async function main() {
  const client = createClient({ url: `redis://${address}` });
  await client.connect();
  let excess = 0;
  for (let expected = 1; excess === 0; expected += 1) {
    excess = (await client.incr(key)) - expected;
  }
  console.log(String(excess));
  process.exit(0);
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
