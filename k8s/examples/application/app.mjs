// A web application that keeps a note in kvnode. POST stores the request's body, and GET returns it.
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import http from "node:http";
import https from "node:https";
import { buffer } from "node:stream/consumers";

const { KVNODE_HTTP_ADDR, KVNODE_CACERT, KVNODE_HTTP_TOKEN_FILE, PORT = "8080" } = process.env;
const NOTE_BYTES_MAX = 64 * 1024;

async function kvnode(method, key, body) {
  // Kubernetes updates mounted files, so reading them each time picks up a new CA or token.
  const ca = await readFile(KVNODE_CACERT, "utf8");
  const token = (await readFile(KVNODE_HTTP_TOKEN_FILE, "utf8")).trim();
  const headers = { Authorization: `Bearer ${token}` };
  const options = { method, ca, headers, signal: AbortSignal.timeout(30_000) };
  const response = await new Promise((resolve, reject) => {
    https.request(`${KVNODE_HTTP_ADDR}/kv/${key}`, options, resolve).on("error", reject).end(body);
  });
  return { status: response.statusCode, body: await buffer(response) };
}

async function handle(request) {
  if (request.method === "GET") return kvnode("GET", "notes/latest");
  if (request.method !== "POST") return { status: 405, body: "use GET or POST\n" };
  const length = request.headers["content-length"];
  if (length === undefined) return { status: 411, body: "send a Content-Length\n" };
  if (Number(length) > NOTE_BYTES_MAX) return { status: 413, body: "the note is too large\n" };
  return kvnode("POST", "notes/latest", await buffer(request));
}

const server = http.createServer(async (request, response) => {
  const { status, body } = await handle(request).catch((error) => {
    console.error(error);
    return { status: 502, body: `the request to kvnode failed: ${error.code}\n` };
  });
  response.writeHead(status, { "Content-Type": "text/plain; charset=utf-8" }).end(body);
});
// Process 1 of a container ignores SIGTERM unless it has a handler.
process.on("SIGTERM", () => server.close());
await once(server.listen(Number(PORT)), "listening");
console.log(`listening on port ${server.address().port}`);
