// The dialog that shows, creates and changes a token, a policy, a template or a role.

import { apiRequest, getJson } from "./api.js";
import { $, changed, copyText, make, redraw, toast } from "./dom.js";
import { asDuration } from "./encoding.js";
import { keepCurrent } from "./freshness.js";
import { isGrantedTo, may } from "./permissions.js";
import { Fragment } from "./preact.min.js";
import { millisecondsOf } from "./timestamps.js";

const FIELDS = {
  token: ["Description", "Policies", "Roles", "TemplatedPolicies", "ServiceIdentities", "NodeIdentities", "ExpirationTTL"],
  policy: ["Name", "Description", "Rules"],
  template: ["Name", "Description", "Rules"],
  role: ["Name", "Description", "Policies", "TemplatedPolicies", "ServiceIdentities", "NodeIdentities"],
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

// The new key discards the input of the previous dialog.
const drawChoices = (id, ...choices) => redraw($(id), make(Fragment, { key: Symbol() }, choices));

async function drawLinks(name, linked) {
  const all = (await getJson(`../v1/acl/${LINKS[name]}`)).sort((a, b) => a.Name.localeCompare(b.Name));
  drawChoices(`acl-${LINKS[name]}`, ...!all.length ? [make("span", { className: "quiet" }, "None exist yet.")]
    : all.map(({ ID, Name }) => make("label", { className: "check-box" },
      make("input", { type: "checkbox", name, value: ID, checked: linked.some((each) => each.ID === ID) }), Name)));
}

const namesIn = (text) => text.split(/[\s,;]+/).filter(Boolean);
const variableOf = ({ TemplateVariables }) => TemplateVariables?.name ?? "";

// Shows a field for the names that fill each template, or a check box if it takes none. Linked templates come first,
// including deleted ones.
async function drawTemplates(linked) {
  const all = await getJson("../v1/acl/templated-policies");
  const templates = new Set([...linked.map(({ TemplateName }) => TemplateName), ...Object.keys(all).sort((a, b) => a.includes("/") - b.includes("/") || a.localeCompare(b))]);
  drawChoices("acl-templates", ...[...templates].map((template) => {
    const names = linked.filter(({ TemplateName }) => TemplateName === template).map(variableOf);
    const takesName = names.length ? names.every(Boolean) : all[template].Schema;
    const field = takesName ? { value: names.join(", "), placeholder: "Names, separated by commas" } : { type: "checkbox", checked: names.length > 0 };
    return make("label", {}, make("span", {}, template), make("input", { ...field, name: `template:${template}` }));
  }));
}

// Returns the edited links to templates. Those in `linked` keep their other fields.
function editedTemplates(linked) {
  return [...$("acl-templates").querySelectorAll("input")].flatMap((field) => {
    const TemplateName = field.name.replace("template:", "");
    const own = linked.filter((each) => each.TemplateName === TemplateName);
    if (field.type === "checkbox") return !field.checked ? [] : own.length ? own : [{ TemplateName }];
    return [...new Set(namesIn(field.value))].flatMap((name) => {
      const kept = own.filter((each) => variableOf(each) === name);
      return kept.length ? kept : [{ TemplateName, TemplateVariables: { name } }];
    });
  });
}

function nodeIdentityOf(text) {
  const [NodeName, Datacenter] = text.split(":");
  if (!Datacenter) throw new Error(`A node identity needs its datacenter, such as ${NodeName}:dc1.`);
  return { NodeName, Datacenter };
}

function expiryOf(text) {
  const duration = asDuration(text, "expiry");
  const ms = millisecondsOf(duration);
  if (duration && (ms < 60_000 || ms >= 2 ** 63 / 1e6)) throw new Error("The expiry must be between one minute and 292 years.");
  return duration || undefined;
}

// Opens the dialog for an existing object, or for a new one if `id` is undefined.
export async function editAcl(kind, id, isEditable = true) {
  const fields = FIELDS[kind].filter((name) => !id || name !== "ExpirationTTL"); // the expiry cannot be changed
  let item;
  try {
    item = id ? await getJson(pathOf(kind, id)) : {};
    if (kind === "template") item = { ...item, Name: item.TemplateName, Rules: item.Template };
    await Promise.all(fields.filter((name) => LINKS[name]).map((name) => drawLinks(name, item[name] ?? [])));
    if (fields.includes("TemplatedPolicies")) await drawTemplates(item.TemplatedPolicies ?? []);
  } catch (error) {
    toast(error.message, true);
    return;
  }
  for (const group of $("acl-form").querySelectorAll("[data-field]")) {
    group.hidden = !fields.includes(group.dataset.field);
    for (const element of group.querySelectorAll("input, textarea")) {
      element.disabled = group.hidden || (!isEditable && element.type === "checkbox");
      element.readOnly = !isEditable;
    }
  }
  for (const name of ["Name", "Description", "Rules", "ExpirationTTL"]) control(name).value = item[name] ?? "";
  if (kind === "template" && id) control("Name").readOnly = true; // links refer to the name
  control("Rules").placeholder = `key_prefix "${kind === "template" ? "teams/{{.Name}}" : "app"}/" { policy = "read" }`;
  control("ServiceIdentities").value = (item.ServiceIdentities ?? []).map(({ ServiceName }) => ServiceName).join(", ");
  control("NodeIdentities").value = (item.NodeIdentities ?? []).map(({ NodeName, Datacenter }) => `${NodeName}:${Datacenter}`).join(", ");
  control("Description").required = kind === "token" && !id; // the dialog gives a token no other name
  $("acl-title").textContent = `${!id ? "New" : isEditable ? "Edit" : "View"} ${kind}`;
  $("acl-problem").textContent = "";
  $("acl-save").hidden = !isEditable;
  editing = { kind, id, fields, item, input: input() };
  $("acl-box").showModal();
}

// Returns the edited object. Fields that the dialog does not show keep their values.
function edited({ fields, item }) {
  const data = new FormData($("acl-form"));
  const identityOf = (name) => item.ServiceIdentities?.find(({ ServiceName }) => ServiceName === name) ?? { ServiceName: name };
  const valueOf = (name) => {
    if (LINKS[name]) return data.getAll(name).map((ID) => ({ ID }));
    if (name === "ServiceIdentities") return namesIn(control(name).value).map(identityOf);
    if (name === "NodeIdentities") return namesIn(control(name).value).map(nodeIdentityOf);
    if (name === "TemplatedPolicies") return editedTemplates(item.TemplatedPolicies ?? []);
    if (name === "ExpirationTTL") return expiryOf(control(name).value);
    return name === "Rules" ? control(name).value : control(name).value.trim();
  };
  return { ...item, SecretID: undefined, Hash: undefined, ...Object.fromEntries(fields.map((name) => [name, valueOf(name)])) };
}

async function save(event) {
  event.preventDefault();
  if ($("acl-save").hidden || $("acl-save").disabled) return;
  const mine = editing;
  const { kind, id, item } = mine;
  const isTemplate = kind === "template";
  $("acl-save").disabled = true;
  try {
    const values = edited(mine);
    const body = JSON.stringify(isTemplate ? { Description: values.Description, Template: values.Rules } : values);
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

const mayDiscard = () => !isDirty() || confirm(`Discard unsaved changes to this ${editing.kind}?`);

// Whether another token may take over the dialog. Unsaved edits stay for one that may save them.
export async function handOverAcl(token) {
  $("acl-problem").textContent = "";
  if (!isDirty() || await isGrantedTo(token, "acl:write:one:")) return true;
  if (mayDiscard()) $("acl-box").close();
  return !$("acl-box").open;
}

export function startAclEditor() {
  $("acl-form").addEventListener("submit", save);
  $("acl-box").addEventListener("cancel", (event) => { if (!mayDiscard()) event.preventDefault(); });
  window.addEventListener("beforeunload", (event) => { if (isDirty()) event.preventDefault(); });
  keepCurrent({ forget(isNewUser) { if ((isNewUser || !may.readAcls) && !isDirty()) $("acl-box").close(); } });
  $("secret-copy").addEventListener("click", async () => { $("secret-note").textContent = await copyText($("secret")); });
  $("secret-box").addEventListener("close", () => { $("secret").value = $("secret-note").textContent = ""; });
}
