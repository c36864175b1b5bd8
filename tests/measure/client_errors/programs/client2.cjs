// A client with the package nats.
const { readFileSync } = require("node:fs");
const { connect, credsAuthenticator } = require("nats");

const [url, credentials, style, action, name] = process.argv.slice(2);

async function act() {
  const connection = await connect({ servers: url, authenticator: credsAuthenticator(readFileSync(credentials)) });
  const js = connection.jetstream();
  const manager = () => connection.jetstreamManager();
  const actions = {
    request: () => connection.request(name, "order", { timeout: 1000 }),
    large: () => connection.publish(name, new Uint8Array(2 << 20)),
    store: () => js.publish(name, new Uint8Array(100)),
    stream: async () => (await manager()).streams.info(name),
    create: async () => (await manager()).streams.add({ name, subjects: ["more.>"] }),
    fetch: async () => {
      const consumer = await js.consumers.get("ORDERS", name);
      for await (const message of await consumer.fetch({ max_messages: 20, expires: 1000 })) message.ack();
    },
    bucket: async () => (await js.views.kv(name, { bindOnly: true })).status(),
    // the library returns null for a missing key, and throws only for the message of its stream
    key: async () => (await manager()).streams.getMessage("KV_jobs", { last_by_subj: `$KV.jobs.${name}` }),
  };
  await actions[action]();
  await connection.close();
}

act().catch((error) => {
  if (style === "uncaught") throw error;
  console.error("the job failed:", new Error("cannot process the order", { cause: error }));
  process.exit(1);
});
