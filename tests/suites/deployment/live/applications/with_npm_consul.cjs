// An application that uses npm's `consul`, which keeps its connection. See `rotation.Applications`.
"use strict";

const fs = require("node:fs");
const Consul = require("consul");

const [name, host, target] = process.argv.slice(2);
const token = process.env.TOKEN;
const consul = new Consul({ host, port: 8500, timeout: 3000, defaults: token ? { token } : {} });
const ids = ["steady-ttl", "steady-http", "flaky-ttl", "flaky-http"].map((ending) => `${name}-${ending}`);
let session = "";
let isRunning = true;
process.stdin.on("end", () => (isRunning = false)).resume();

async function holdLock() {
  session ||= (await consul.session.create({ ttl: "30s", lockdelay: "0s" })).ID;
  await consul.session.renew(session).catch((error) => {
    if (error.statusCode === 404) session = "";
    throw error;
  });
  await consul.kv.set({ key: `lock/${name}`, value: name, acquire: session });
}

async function main() {
  for (const [index, id] of ids.entries()) {
    const check = id.endsWith("ttl") ? { ttl: "30s" } : { http: `${target}/${id}`, interval: "2s" };
    await consul.agent.service.register({ name: "app", id, address: `${name}.test`, port: index + 1, check });
  }
  while (isRunning) {
    await holdLock().catch(() => {});
    for (const id of fs.existsSync("failing") ? [ids[0]] : [ids[0], ids[2]]) {
      await consul.agent.check.pass(`service:${id}`).catch(() => {});
    }
    await new Promise((resolve) => setTimeout(resolve, 1000));
  }
  for (const id of ids) await consul.agent.service.deregister(id);
  await consul.session.destroy(session);
}

main().then(() => process.exit(0));
