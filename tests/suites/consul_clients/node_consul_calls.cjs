// Makes one call of the npm package `consul` for each line of JSON on stdin, and prints its outcome as one line.
// Usage: NODE_PATH=<modules> node node_consul_calls.cjs PORT TOKEN
"use strict";

const Consul = require("consul");

const [port, token] = process.argv.slice(2);
const consul = new Consul({ host: "127.0.0.1", port: Number(port), defaults: token ? { token } : {} });
const calls = {
  register: (id, address, check) => consul.agent.service.register({ name: "web", id, address, port: 80, check }),
  heartbeat: (id) => consul.agent.check.pass(`service:${id}`),
  deregister: (id) => consul.agent.service.deregister(id),
  create: async () => (await consul.session.create({ ttl: "120s" })).ID,
  acquire: (key, session) => consul.kv.set({ key, value: "", acquire: session }),
  renew: (session) => consul.session.renew(session),
};

(async () => {
  for await (const line of require("node:readline").createInterface({ input: process.stdin })) {
    const [name, ...values] = JSON.parse(line);
    const outcome = await calls[name](...values).then((value) => ({ value }), (error) => ({ error: String(error) }));
    console.log(JSON.stringify(outcome));
  }
})();
