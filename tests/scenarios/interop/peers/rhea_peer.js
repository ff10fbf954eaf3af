// node rhea_peer.js PORT: serves the commands of PeerProcess in clients.py with rhea.
const { once } = require("node:events");
const readline = require("node:readline");
const { inspect } = require("node:util");
const zlib = require("node:zlib");
const rhea = require("rhea");

const json = '{"name":"Zoë"}';
const data = rhea.message.data_section;
const forms = {
  text: { body: "Zoë" },
  json: { body: json, content_type: "application/json" },
  bytes: { body: data(Buffer.from([0, 255])), content_type: "application/octet-stream" },
  gzip: { body: data(zlib.gzipSync(json)), content_type: "application/json", content_encoding: "gzip" },
  stream: { body: rhea.message.sequence_section([17, "tea"]) },
  "nested map": { body: { customer: { name: "Zoë" }, items: ["tea", { count: 2 }] } },
};
const headers = {
  durable: true,
  subject: "order.created",
  correlation_id: 17,
  reply_to: "answers",
  group_id: "north",
  message_annotations: { "x-tenant": "north" },
  application_properties: {
    region: "eu",
    "signed-by": Buffer.from([255, 0]),
    at: new Date(1700000000000),
    link: rhea.types.wrap_described("urn:order:17", "com.microsoft:uri"),
  },
};

function print({ application_properties, message_annotations, ...fields }) {
  if (fields.content_encoding === "gzip") fields.body = zlib.gunzipSync(fields.body.content);
  for (const [name, value] of Object.entries({ ...fields, ...application_properties, ...message_annotations })) {
    console.log(`${name}\t${inspect(value, { depth: null, compact: true, breakLength: Infinity })}`);
  }
}

async function main() {
  const { BROKER_USER: username, BROKER_PASSWORD: password } = process.env;
  const connection = rhea.connect({ host: "127.0.0.1", port: Number(process.argv[2]), username, password, reconnect: false });
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [command, queue, form] = line.split("\t");
    const limit = { signal: AbortSignal.timeout(30000) };
    if (command === "send") {
      const sender = connection.open_sender(queue);
      await once(sender, "sendable", limit);
      sender.send({ message_id: rhea.generate_uuid(), ...headers, ...forms[form] });
      await once(sender, "accepted", limit);
    } else {
      const receiver = connection.open_receiver({ source: queue, credit_window: 0 });
      receiver.add_credit(1);
      const [{ message }] = await once(receiver, "message", limit);
      print(message);
      await new Promise(setImmediate); // rhea sends the acknowledgement first
      receiver.close();
      await once(receiver, "receiver_close", limit);
    }
    console.log("done");
  }
  connection.close();
}

main();
