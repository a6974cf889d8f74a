// The locks view, which lists sessions with their locks, releases locks and destroys sessions.

import { isLimited } from "./token.js";
import { apiRequest, getJson, keyPath } from "./api.js";
import { keyHashOf } from "./keys.js";
import { $, button, make, redraw, toast } from "./dom.js";
import { timeOf } from "./timestamps.js";

const SHOWN_MAX = 500;
const LOCKS_MAX = 1000; // the most locks that the node returns

const describe = ({ TTL, Behavior }) => [
  TTL ? `TTL ${TTL}` : "no TTL",
  ...(Behavior === "delete" ? ["deletes its keys when invalidated"] : []),
].join(" · ");

async function act(question, request, done) {
  if (!confirm(question)) return;
  try {
    const response = await request();
    if ((await response.text()).trim() !== "true") throw new Error("The lock was already released.");
    toast(done);
  } catch (error) {
    toast(error.message, true);
  }
  await loadSessions();
}

const release = (session, key) => act(
  `Release the lock on ${key}? The client that holds it may not notice and keep running.`,
  () => apiRequest("PUT", `${keyPath(key)}?release=${session.ID}&keep`),
  `Released ${key}.`);

const end = (session, keys) => act(
  `Destroy session ${session.Name || session.ID}? All its locks will be ${
    session.Behavior === "delete" ? "deleted with their keys" : "released"}; ${keys.length || "none"} of them ${
    keys.length === 1 ? "is" : "are"} shown here.`,
  () => apiRequest("PUT", `../v1/session/destroy/${session.ID}`),
  "Session destroyed.");

const keyRow = (session, key) => make("li", {},
  make("a", { href: keyHashOf(key), textContent: key }), button("Release", () => release(session, key), "", `Release ${key}`));

const sessionRow = (session, keys, all) => make("article", { className: "row" },
  make("header", { className: "bar" },
    make("strong", { textContent: session.Name || "(no name)" }),
    make("span", { className: "quiet", textContent: `on ${session.Node}` }),
    make("span", { className: "spacer" }),
    button("Destroy session", () => end(session, keys), "danger", `Destroy session ${session.ID}`)),
  make("p", { className: "quiet small" }, `${describe(session)} · id `, make("code", { textContent: session.ID }), " ",
    timeOf(session.CreateIndex, "· created")),
  keys.length ? make("ul", { className: "locks" }, ...keys.map((key) => keyRow(session, key)))
    : make("p", { className: "quiet", textContent: all ? "Holds no locks." : "Holds none of the listed locks." }));

export async function loadSessions() {
  try {
    const [sessions, locks] = await Promise.all([getJson("../v1/session/list"), getJson("../v1/session/locks")]);
    const all = locks.length < LOCKS_MAX;
    const held = Map.groupBy(locks, ({ Session }) => Session);
    const keysOf = (session) => (held.get(session.ID) ?? []).map(({ Key }) => Key);
    sessions.sort((a, b) => keysOf(b).length - keysOf(a).length || a.Name.localeCompare(b.Name));
    redraw($("sessions"), ...sessions.slice(0, SHOWN_MAX).map((session) => sessionRow(session, keysOf(session), all)));
    const notes = [];
    if (!sessions.length) {
      notes.push(isLimited() ? "No sessions are visible. ACLs may hide sessions from your token." : "No sessions or locks.");
    }
    if (sessions.length > SHOWN_MAX) notes.push(`${(sessions.length - SHOWN_MAX).toLocaleString()} more sessions are not shown.`);
    if (!all) notes.push("The list of locks is truncated.");
    $("sessions-note").textContent = notes.join(" ");
  } catch (error) {
    $("sessions-note").textContent = error.message;
    return error;
  }
  return null;
}
