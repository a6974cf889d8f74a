// The dialog that shows, creates and changes a token, a policy, a template or a role.

import { apiRequest, getJson } from "./api.js";
import { $, changed, copyText, make, toast } from "./dom.js";
import { asDuration } from "./encoding.js";
import { may } from "./permissions.js";

const FIELDS = {
  token: ["Description", "Policies", "Roles", "ServiceIdentities", "ExpirationTTL"],
  policy: ["Name", "Description", "Rules"],
  template: ["Name", "Description", "Rules"],
  role: ["Name", "Description", "Policies", "ServiceIdentities"],
};
const LINKS = { Policies: "policies", Roles: "roles" };

let editing = null; // the `kind`, `id`, `fields` and loaded `item` of the dialog, and its initial `input`

const control = (name) => $("acl-form").elements[name];
const input = () => JSON.stringify([...new FormData($("acl-form"))]);
export const pathOf = (kind, id) => `../v1/acl/${kind === "template" ? "templated-policy/name" : kind}${id ? `/${encodeURIComponent(id)}` : ""}`;

// Sends a change, and asks first if no token could manage the ACLs afterwards.
export async function changeAcl(method, path, body) {
  try {
    return await apiRequest(method, `${path}?keep-management`, { body });
  } catch (error) {
    if (error.reason !== "last_management_token") throw error;
  }
  if (!confirm("No token could manage the ACLs after this change. Continue?")) throw new Error("Nothing was changed.");
  return apiRequest(method, path, { body });
}

async function drawLinks(name, linked) {
  const all = (await getJson(`../v1/acl/${LINKS[name]}`)).sort((a, b) => a.Name.localeCompare(b.Name));
  $(`acl-${LINKS[name]}`).replaceChildren(...!all.length ? [make("span", { className: "quiet" }, "None exist yet.")]
    : all.map(({ ID, Name }) => make("label", { className: "check-box" },
      make("input", { type: "checkbox", name, value: ID, checked: linked.some((each) => each.ID === ID) }), Name)));
}

// Opens the dialog for an existing object, or for a new one if `id` is undefined.
export async function editAcl(kind, id) {
  const fields = FIELDS[kind].filter((name) => !id || name !== "ExpirationTTL"); // the expiry cannot be changed
  let item;
  try {
    item = id ? await getJson(pathOf(kind, id)) : {};
    if (kind === "template") item = { ...item, Name: item.TemplateName, Rules: item.Template };
    await Promise.all(fields.filter((name) => LINKS[name]).map((name) => drawLinks(name, item[name] ?? [])));
  } catch (error) {
    toast(error.message, true);
    return;
  }
  for (const group of $("acl-form").querySelectorAll("[data-field]")) {
    group.hidden = !fields.includes(group.dataset.field);
    for (const element of group.querySelectorAll("input, textarea")) {
      element.disabled = group.hidden || (!may.writeAcls && element.type === "checkbox");
      element.readOnly = !may.writeAcls;
    }
  }
  for (const name of ["Name", "Description", "Rules", "ExpirationTTL"]) control(name).value = item[name] ?? "";
  if (kind === "template" && id) control("Name").readOnly = true; // links refer to the name
  control("Rules").placeholder = `key_prefix "${kind === "template" ? "teams/{{.Name}}" : "app"}/" { policy = "read" }`;
  control("ServiceIdentities").value = (item.ServiceIdentities ?? []).map(({ ServiceName }) => ServiceName).join(", ");
  $("acl-title").textContent = `${!id ? "New" : may.writeAcls ? "Edit" : "View"} ${kind}`;
  $("acl-problem").textContent = "";
  $("acl-save").hidden = !may.writeAcls;
  editing = { kind, id, fields, item, input: input() };
  $("acl-box").showModal();
}

// Returns the edited object. Fields that the dialog does not show keep their values.
function edited({ fields, item }) {
  const data = new FormData($("acl-form"));
  const identityOf = (name) => item.ServiceIdentities?.find(({ ServiceName }) => ServiceName === name) ?? { ServiceName: name };
  const valueOf = (name) => {
    if (LINKS[name]) return data.getAll(name).map((ID) => ({ ID }));
    if (name === "ServiceIdentities") return control(name).value.split(/[\s,;]+/).filter(Boolean).map(identityOf);
    if (name === "ExpirationTTL") return asDuration(control(name).value) || undefined;
    return name === "Rules" ? control(name).value : control(name).value.trim();
  };
  return { ...item, SecretID: undefined, Hash: undefined, ...Object.fromEntries(fields.map((name) => [name, valueOf(name)])) };
}

async function save(event) {
  event.preventDefault();
  if (!may.writeAcls || $("acl-save").disabled) return;
  const mine = editing;
  const { kind, id, item } = mine;
  const values = edited(mine);
  const isTemplate = kind === "template";
  const body = JSON.stringify(isTemplate ? { Description: values.Description, Template: values.Rules } : values);
  $("acl-save").disabled = true;
  try {
    // The ACL API has no compare-and-set, so this catches all but nearly simultaneous changes.
    if (id && (await getJson(pathOf(kind, id))).ModifyIndex !== item.ModifyIndex) {
      throw new Error(`Not saved: another client changed this ${kind}. Close it and open it again.`);
    }
    if (isTemplate && !id && Object.hasOwn(await getJson("../v1/acl/templated-policies"), values.Name)) {
      throw new Error("Not saved: a template with this name already exists.");
    }
    const response = await changeAcl("PUT", pathOf(kind, isTemplate ? values.Name : id), body);
    if (!response.ok) throw new Error(`Not saved: this ${kind} no longer exists.`);
    const { SecretID } = await response.json();
    if (editing === mine) $("acl-box").close();
    if (kind === "token" && !id) {
      $("secret").value = SecretID;
      $("secret-box").showModal();
    } else {
      const warning = response.headers.get("X-Kvnode-Warning");
      toast(warning ? `Saved the ${kind}, but ${warning}.` : `Saved the ${kind}.`, Boolean(warning));
    }
    changed();
  } catch (error) {
    if (editing === mine && $("acl-box").open) $("acl-problem").textContent = error.message;
    else toast(error.message, true);
  }
  $("acl-save").disabled = false;
}

const isDirty = () => $("acl-box").open && input() !== editing.input;

export function startAclEditor() {
  $("acl-form").addEventListener("submit", save);
  $("acl-box").addEventListener("cancel", (event) => {
    if (isDirty() && !confirm(`Discard unsaved changes to this ${editing.kind}?`)) event.preventDefault();
  });
  window.addEventListener("beforeunload", (event) => { if (isDirty()) event.preventDefault(); });
  $("secret-copy").addEventListener("click", async () => { $("secret-note").textContent = await copyText($("secret")); });
  $("secret-box").addEventListener("close", () => { $("secret").value = $("secret-note").textContent = ""; });
}
