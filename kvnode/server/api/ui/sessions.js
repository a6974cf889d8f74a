// The locks view, which lists sessions with their locks, releases locks and destroys sessions.

import { apiRequest, getJson, hashOf, keyPath, keyHashOf } from "./api.js";
import { nodeHash } from "./catalog.js";
import { button, counted, make, perform } from "./dom.js";
import { code, filtered, hiddenBy, link, quiet, table } from "./page.js";
import { allowed, may } from "./permissions.js";
import { atLeast, formatDuration, timeOf } from "./timestamps.js";

const LOCKS_MAX = 1000; // the most locks that the node returns
const KEYS_NAMED_MAX = 10;

const describe = ({ TTL, Behavior }) => (TTL ? `TTL ${formatDuration(TTL)}` : "no TTL") + (Behavior === "delete" ? ", deletes its keys" : "");

const sessionCell = (session) => make("span", { className: "stack" }, session.Name || "(no name)", code(session.ID),
  make("small", {}, link(nodeHash(session.Node), session.Node), `, ${describe(session)}`),
  make("small", {}, timeOf(session.CreateIndex, "created")));

const release = (session, key) => perform(
  `Release the lock on ${key}? The client that holds it may not notice and keep running.`,
  async () => {
    const response = await apiRequest("PUT", `${keyPath(key)}?release=${session.ID}&keep`);
    if ((await response.text()).trim() !== "true") throw new Error("The lock was already released.");
  },
  `Released ${key}.`);

const named = (keys) => keys.slice(0, KEYS_NAMED_MAX).join(", ") + (keys.length > KEYS_NAMED_MAX ? ` and ${counted(keys.length - KEYS_NAMED_MAX, "more key")}` : "");

function consequence({ Behavior }, keys, mayHoldMore) {
  const verb = Behavior === "delete" ? "deletes" : "releases";
  if (!keys.length) return mayHoldMore ? `This ${verb} any locked keys that are not listed here.` : "It holds no locks.";
  return `This ${verb} ${named(keys)}.${mayHoldMore ? " It may also hold keys that are not listed here." : ""}`;
}

const destroy = (session, keys, mayHoldMore) => perform(
  `Destroy session ${session.Name ? `${session.Name} (${session.ID})` : session.ID}? ${consequence(session, keys, mayHoldMore)}${
    keys.length ? " Stop its client first, because it may still be working." : ""}`,
  () => apiRequest("PUT", `../v1/session/destroy/${session.ID}`),
  "Session destroyed.");

// Returns the token and the address of each session's creator. Both are optional.
async function readCreators() {
  const creators = may.readCluster ? await getJson("../v1/session/creators").catch(() => []) : [];
  return new Map(creators.map(({ ID, Description, Accessor, Address, Via }) => [ID, { Description, Accessor, origin: Via && `${Address} via ${Via}` }]));
}

// A semaphore's contender locks a key of its own while it waits.
function waitRow({ ID }, key) {
  const prefix = key.slice(0, -ID.length);
  return make("li", { key }, make("span", {}, "Waits for a slot of ", link(hashOf(prefix), prefix)));
}

const queueRow = (key) => make("li", { key }, make("span", {}, "Waits for ", link(keyHashOf(key), key)));

const DELAY_COLUMNS = [
  ["Key", ({ Key }) => link(keyHashOf(Key), Key), "name"],
  ["State", ({ Seconds }) => `Cannot be locked until ${formatDuration(`${Seconds}s`)} after its session ended`],
];

export async function locksView() {
  const [sessions, locks, creators, delays] = await Promise.all([
    getJson("../v1/session/list"), getJson("../v1/session/locks?waiters&held"), readCreators(),
    getJson("api/lock-delays"),
  ]);
  const [toDestroy, toRelease] = [({ Node }) => `session:write:one:${Node}`, (key) => `key:write:one:${key}`];
  const wanted = [...new Set(["key:read:all:", ...sessions.map(toDestroy), ...locks.map(({ Key }) => toRelease(Key))])];
  const results = await allowed(...wanted);
  const granted = new Set(wanted.filter((_, at) => results[at]));
  const [isTruncated, seesAllKeys] = [locks.length >= LOCKS_MAX, granted.has("key:read:all:")];
  const held = Map.groupBy(locks, ({ Session }) => Session);
  const keysOf = (session) => (held.get(session.ID) ?? []).map(({ Key }) => Key);
  const ages = new Map([...held].map(([id, own]) => [id, Math.max(...own.map(({ HeldSeconds }) => HeldSeconds ?? 0))]));
  // Ages are rounded. If names broke their ties, holders would swap places between refreshes.
  const byTie = (a, b) => (held.has(a.ID) ? a.CreateIndex - b.CreateIndex : a.Name.localeCompare(b.Name));
  sessions.sort((a, b) => (ages.get(b.ID) ?? -1) - (ages.get(a.ID) ?? -1) || byTie(a, b));

  const mayHoldMore = isTruncated || !seesAllKeys;
  const awaited = locks.filter(({ Key, Session, Waiters }) => Waiters && !Key.endsWith(Session)).map(({ Key }) => Key);
  // Null if the waiters are only counted: there are thousands, or this node or the leader has release 0.10.0.
  const waiters = awaited.length ? await getJson("api/lock-waiters").catch(() => null) : [];
  const queued = Map.groupBy(waiters ?? [], ({ Session }) => Session);
  const awaitedBy = (session) => (queued.get(session.ID) ?? []).map(({ Key }) => Key);
  const idle = (mayHoldMore ? "Holds no listed lock" : "Holds no lock") + (waiters ? "" : `; may be waiting for ${named(awaited)}`);
  const lockRow = (session, { Key, HeldSeconds, Waiters, IsWaiting }) => IsWaiting ? waitRow(session, Key) : make("li", { key: Key },
    make("span", {}, link(keyHashOf(Key), Key), quiet([
      HeldSeconds === undefined ? "age unknown" : `held for ${atLeast(HeldSeconds)}`,
      Waiters === undefined ? "waiters unknown" : `${Waiters} waiting`,
    ].join(", "))),
    granted.has(toRelease(Key)) ? button("Release", () => release(session, Key), "", `Release ${Key}`) : "");
  const creatorOf = ({ ID }) => {
    const { Description, Accessor, origin } = creators.get(ID) ?? {};
    return origin ? make("span", { className: "stack" }, Description || origin, ...[Description && origin, Accessor].filter(Boolean).map((text) => code(text))) : quiet("unknown");
  };
  const columns = [
    ["Locks", (session) => (held.has(session.ID) || queued.has(session.ID)
      ? make("ul", { className: "locks" }, held.get(session.ID)?.map((lock) => lockRow(session, lock)), awaitedBy(session).map(queueRow))
      : quiet(idle)), "wide"],
    ["Session", sessionCell],
    ...may.readCluster ? [["Creator", creatorOf]] : [],
    ["", (session) => (granted.has(toDestroy(session))
      ? button("Destroy session", () => destroy(session, keysOf(session), mayHoldMore), "danger", `Destroy session ${session.ID}`) : ""), "buttons"],
  ];
  const textOf = (session) => [session.Name, session.ID, session.Node, ...keysOf(session), ...awaitedBy(session), ...Object.values(creators.get(session.ID) ?? {})];
  return {
    title: "Sessions and locks",
    filter: "Filter by key, session, creator or node",
    note: [
      may.readAllSessions ? "" : "Some sessions may be hidden: your token does not have session:read on every node.",
      seesAllKeys ? "" : "Locks on keys that your token may not read are hidden.",
      may.readCluster ? "" : hiddenBy("The creators are", "operator:read"),
      isTruncated ? "The list of locks is truncated." : "",
    ].join(" ").trim(),
    body: () => [table(columns, filtered(sessions, textOf), "ID",
      may.readAllSessions ? "No sessions. A client creates one to hold locks, which are released when it expires." : "No sessions are visible."),
    ...delays.length ? [make("h2", {}, "In their lock-delay"), table(DELAY_COLUMNS, filtered(delays, ({ Key }) => [Key]), "Key")] : []],
  };
}
