// A client with the packages of @nats-io.
import { readFileSync } from "node:fs";
import { jetstream, jetstreamManager } from "@nats-io/jetstream";
import { Kvm } from "@nats-io/kv";
import { connect, credsAuthenticator } from "@nats-io/transport-node";

const [url, credentials, style, action, name] = process.argv.slice(2);

async function act() {
  const connection = await connect({ servers: url, authenticator: credsAuthenticator(readFileSync(credentials)) });
  const js = jetstream(connection);
  const manager = () => jetstreamManager(connection);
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
    bucket: async () => (await new Kvm(connection).open(name)).status(),
    // the library returns null for a missing key
    key: async () => (await new Kvm(connection).open("jobs")).get(name),
  };
  await actions[action]();
  await connection.close();
}

act().catch((error) => {
  if (style === "uncaught") throw error;
  console.error("the job failed:", new Error("cannot process the order", { cause: error }));
  process.exit(1);
});
