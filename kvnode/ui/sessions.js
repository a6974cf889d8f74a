// Who holds which lock, and how to end that.

import { isLimited } from "./token.js";
import { ask, askJson, keyPath } from "./api.js";
import { placeOf } from "./keys.js";
import { $, button, make, redraw, toast } from "./dom.js";
import { timeOf } from "./timestamps.js";

const SHOWN_MAX = 500;
const LOCKS_MAX = 1000; // in the node's answer

const describe = ({ TTL, Behavior }) => [
  TTL ? `ends when it is not renewed for ${TTL}` : "has no time limit",
  ...(Behavior === "delete" ? ["deletes its keys when it ends"] : []),
].join(" · ");

async function act(question, request, done) {
  if (!confirm(question)) return;
  try {
    const answer = await request();
    if ((await answer.text()).trim() !== "true") throw new Error("It was released meanwhile.");
    toast(done);
  } catch (error) {
    toast(error.message, true);
  }
  await loadSessions();
}

const release = (session, key) => act(
  `Release the lock of ${key}? The program that holds it may go on as if nothing had happened.`,
  () => ask("PUT", `${keyPath(key)}?release=${session.ID}&keep`),
  `Released ${key}.`);

const end = (session, keys) => act(
  `End the session ${session.Name || session.ID}? All its locks are ${
    session.Behavior === "delete" ? "deleted with their keys" : "released"}; ${keys.length || "none"} of them ${
    keys.length === 1 ? "is" : "are"} shown here.`,
  () => ask("PUT", `../v1/session/destroy/${session.ID}`),
  "The session has ended.");

const keyRow = (session, key) => make("li", {},
  make("a", { href: placeOf(key), textContent: key }), button("Release", () => release(session, key), "", `Release ${key}`));

const sessionRow = (session, keys, all) => make("article", { className: "row" },
  make("header", { className: "bar" },
    make("strong", { textContent: session.Name || "(no name)" }),
    make("span", { className: "quiet", textContent: `on ${session.Node}` }),
    make("span", { className: "spacer" }),
    button("End session", () => end(session, keys), "danger", `End session ${session.ID}`)),
  make("p", { className: "quiet small" }, `${describe(session)} · id `, make("code", { textContent: session.ID }), " ",
    timeOf(session.CreateIndex, "· began")),
  keys.length ? make("ul", { className: "locks" }, ...keys.map((key) => keyRow(session, key)))
    : make("p", { className: "quiet", textContent: all ? "Holds no lock." : "Holds none of the locks that are shown." }));

export async function loadSessions() {
  try {
    const [sessions, locks] = await Promise.all([askJson("../v1/session/list"), askJson("../v1/session/locks")]);
    const all = locks.length < LOCKS_MAX;
    const held = Map.groupBy(locks, ({ Session }) => Session);
    const keysOf = (session) => (held.get(session.ID) ?? []).map(({ Key }) => Key);
    sessions.sort((a, b) => keysOf(b).length - keysOf(a).length || a.Name.localeCompare(b.Name));
    redraw($("sessions"), ...sessions.slice(0, SHOWN_MAX).map((session) => sessionRow(session, keysOf(session), all)));
    const notes = [];
    if (!sessions.length) {
      notes.push(isLimited() ? "There is no session that you may see; another token may see more." : "There are no sessions, and so no locks.");
    }
    if (sessions.length > SHOWN_MAX) notes.push(`${(sessions.length - SHOWN_MAX).toLocaleString()} more sessions are not shown.`);
    if (!all) notes.push("There are more locks than are shown.");
    $("sessions-note").textContent = notes.join(" ");
  } catch (error) {
    $("sessions-note").textContent = error.message;
    return error;
  }
  return null;
}
