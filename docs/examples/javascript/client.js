// An MQTT 5 client that survives the failure of a Holdfast node (MQTT.js 5, QoS 2).
//
// `subscribe` prints each message. `publish` publishes each line of standard input, and exits when
// all lines are acknowledged.

const readline = require("node:readline");
const mqtt = require("mqtt");

const TOPIC = "example/messages";
const RETRY_MIN_MS = 100;
const RETRY_MAX_MS = 5000;
const PACKET_ID_NOT_FOUND = 0x92;

const [mode, ...addresses] = process.argv.slice(2);
if (!["subscribe", "publish"].includes(mode) || addresses.length === 0) {
  fail("Usage: node client.js subscribe|publish HOST:PORT...");
}
const servers = addresses.map((address) => {
  const [host, port] = address.split(":");
  return { host, port: Number(port) };
});

// The client object holds the in-flight messages, and tries the next server on each reconnect.
const client = mqtt.connect({
  servers,
  protocol: "mqtt",
  protocolVersion: 5,
  clientId: `javascript-${mode}`,
  // A new publisher process discards its predecessor's session, whose packet ids it could reuse.
  clean: mode === "publish",
  properties: { sessionExpiryInterval: 3600 },
  keepalive: 10,
  connectTimeout: 10_000,
  reconnectPeriod: RETRY_MIN_MS,
  reconnectOnConnackError: true,
  resubscribe: false,
});

client.on("connect", ({ sessionPresent }) => {
  const { host, port } = client.options;
  console.error(`connected to ${host}:${port}, session ${sessionPresent ? "resumed" : "new"}`);
  client.options.clean = false;
  client.options.reconnectPeriod = RETRY_MIN_MS;
});
// MQTT.js has no backoff of its own.
client.on("reconnect", () => {
  client.options.reconnectPeriod = Math.min(client.options.reconnectPeriod * 2, RETRY_MAX_MS);
});
client.on("error", (error) => console.error(`connection failed: ${error.message || error.code}`));

function subscribe() {
  let subscribed = false;
  client.on("connect", async ({ sessionPresent }) => {
    // A resumed session lacks the subscription if the previous connection ended before SUBACK.
    if (sessionPresent && subscribed) return;
    subscribed = false;
    try {
      await client.subscribeAsync(TOPIC, { qos: 2 });
      subscribed = true;
      console.error("subscribed");
    } catch (error) {
      // Without a SUBACK packet the connection was lost, and the next one subscribes again.
      if (error.packet) fail(error.message);
    }
  });
  // Process the message here: MQTT.js completes the handshake when this listener returns.
  client.on("message", (topic, payload) => console.log(payload.toString()));
}

async function publishLines() {
  await new Promise((resolve) => client.once("connect", resolve));
  for await (const line of readline.createInterface({ input: process.stdin })) {
    try {
      // Send one message at a time: MQTT.js ignores the broker's Receive Maximum.
      await client.publishAsync(TOPIC, line, { qos: 2 });
    } catch (error) {
      // The broker had accepted the message, and only its PUBCOMP was lost in the failover.
      if (error.code !== PACKET_ID_NOT_FOUND) throw error;
    }
  }
  await client.endAsync();
}

function fail(message) {
  console.error(message);
  process.exit(1);
}

if (mode === "subscribe") {
  subscribe();
} else {
  publishLines().catch((error) => fail(error.message));
}
