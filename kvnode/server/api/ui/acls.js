// The ACL view, which lists tokens, policies, templates and roles. `acl-editor.js` creates and changes them.

import { changeAcl, editAcl, pathOf } from "./acl-editor.js";
import { getJson } from "./api.js";
import { button, make, perform } from "./dom.js";
import { grantsOf } from "./grants.js";
import { badge, code, filtered, hiddenBy, link, message, panel, quiet, table, tags } from "./page.js";
import { hasAcls, loadPermissions, may } from "./permissions.js";
import { ownToken } from "./sign-in.js";
import { dateOf, timeOf } from "./timestamps.js";

const BUILT_IN = /^00000000-0000-0000-0000-00000000000\d$|^builtin\//; // also the anonymous and initial tokens

const idOf = (item) => item.AccessorID ?? item.ID ?? item.TemplateName;
const nameOf = (item) => item.Name || item.TemplateName || item.Person?.Name || item.Description || idOf(item);
const isOwn = (item) => idOf(item) === ownToken()?.AccessorID;

const NAMED = [["Name", nameOf, "name"], ["Description", ({ Description }) => Description]];
const GRANTS = ["Grants", (item) => (grantsOf(item).length ? tags(grantsOf(item)) : quiet("none"))];
const MODIFIED = ["Modified", ({ ModifyIndex }) => timeOf(ModifyIndex)];

const KINDS = new Map([
  ["tokens", {
    kind: "token",
    label: "Tokens",
    consequence: "Clients that use it lose access immediately.",
    columns: [
      ["Token", (token) => [token.Person?.Name || token.Name || token.Description || "(no description)", " ", isOwn(token) ? badge("accent", "your token") : "", code(token.AccessorID)], "name"],
      GRANTS,
      ["Created", ({ CreateTime }) => (CreateTime.startsWith("0001") ? "" : dateOf(CreateTime))],
      ["Expires", ({ ExpirationTime }) => (ExpirationTime ? new Date(ExpirationTime).toLocaleString() : quiet("never"))],
    ],
  }],
  ["policies", { kind: "policy", label: "Policies", consequence: "Tokens and roles that link it lose its rules.", columns: [...NAMED, MODIFIED] }],
  ["templates", {
    kind: "template",
    path: "templated-policies",
    label: "Templates",
    consequence: "Tokens that link it are denied until it exists again.",
    columns: [...NAMED, ["Modified", ({ ModifyIndex }) => (ModifyIndex ? timeOf(ModifyIndex) : "")]],
  }],
  ["roles", { kind: "role", label: "Roles", consequence: "Tokens that link it lose its permissions.", columns: [...NAMED, GRANTS, MODIFIED] }],
]);

const remove = ({ kind, consequence }, item) => perform(
  `Delete the ${kind} ${nameOf(item)}? ${isOwn(item) ? "You are signed in with it. " : ""}${consequence}`,
  () => changeAcl("DELETE", pathOf(kind, idOf(item))),
  `Deleted ${nameOf(item)}.`);

function buttonsOf(list, item) {
  const isBuiltIn = BUILT_IN.test(idOf(item));
  const isEditable = may.writeAcls && (!isBuiltIn || list.kind === "token");
  const verb = isEditable ? "Edit" : "View";
  return [
    button(verb, () => editAcl(list.kind, idOf(item), isEditable), "", `${verb} ${nameOf(item)}`),
    may.writeAcls && !isBuiltIn ? button("Delete", () => remove(list, item), "danger", `Delete ${nameOf(item)}`) : "",
  ];
}

function tabs(current) {
  return make("nav", { className: "tabs", ariaLabel: "ACL objects" }, [...KINDS].map(([name, { label }]) => (
    make("a", { href: `#acls/${name}`, "aria-current": name === current ? "page" : null }, label))));
}

export async function aclsView(name) {
  const title = "Access control";
  if (hasAcls() === null) await loadPermissions();
  if (!hasAcls() || !may.readAcls) {
    const text = hasAcls() ? hiddenBy("Tokens, policies and roles are", "acl:read")
      : "ACLs are disabled, so every client may read and change everything. The setting acl_enabled turns them on.";
    return { title, body: () => [panel(message(text))] };
  }
  const current = KINDS.has(name) ? name : "tokens";
  const list = KINDS.get(current);
  const query = current === "tokens" ? "?hide-secrets" : "";
  const items = Object.values(await getJson(`../v1/acl/${list.path ?? current}${query}`)).sort((a, b) => nameOf(a).localeCompare(nameOf(b)));
  const textOf = (item) => [idOf(item), item.Name, item.Person?.Name, item.Description, ...grantsOf(item)];
  return {
    title,
    filter: `Filter ${current}`,
    actions: may.writeAcls ? [button(`New ${list.kind}`, () => editAcl(list.kind), "primary")] : [],
    body: () => [tabs(current), table([...list.columns, ["", (item) => buttonsOf(list, item), "buttons"]], filtered(items, textOf), idOf, `No ${current} yet.`)],
  };
}
