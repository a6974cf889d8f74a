// The ACL token and its dialog. The token is kept in session storage, which is private to the browser tab.

import { $, make } from "./dom.js";

const NAME = "kvnode-token";

export const secret = () => sessionStorage.getItem(NAME) ?? "";

// Whether ACLs are known to be enabled, in which case lists may be filtered.
export const isLimited = () => !$("access").hidden;

// Shows the button for entering or changing the token.
export function offerToken() {
  $("access").hidden = false;
}

// Renders a policy, with its rules if the token may read them.
async function policyRow(apiRequest, { ID, Name }) {
  const rules = await apiRequest("GET", `../v1/acl/policy/${ID}`).then((response) => response.json()).then(({ Rules }) => Rules)
    .catch(() => "The policy's rules cannot be read with this token.");
  return make("details", {}, make("summary", { textContent: Name }), make("pre", { textContent: rules || "(no rules)" }));
}

async function describe(apiRequest) {
  $("access").hidden = false;
  $("rights").replaceChildren();
  if (!secret()) {
    $("access").textContent = "Set token";
    return;
  }
  try {
    const token = await (await apiRequest("GET", "../v1/acl/token/self")).json();
    const [policies, roles] = [token.Policies ?? [], token.Roles ?? []];
    $("access").textContent = token.Description || "Token in use";
    $("rights").replaceChildren(
      make("p", { textContent: policies.length ? "Policies:" : "No policies are attached directly to this token." }),
      ...await Promise.all(policies.map((policy) => policyRow(apiRequest, policy))),
      make("p", { textContent: roles.length ? `Roles: ${roles.map(({ Name }) => Name).join(", ")}` : "" }));
  } catch (error) { // the token is unknown, or the cluster is unavailable
    $("access").textContent = "Token not verified";
    $("rights").textContent = error.message;
  }
}

// `changed` is called after the token has changed, to reload the view with the new permissions.
export function startAccess(apiRequest, changed) {
  const use = async (value) => {
    if (value) sessionStorage.setItem(NAME, value);
    else sessionStorage.removeItem(NAME);
    $("token-box").close();
    $("toast").hidden = true;
    await describe(apiRequest);
    changed();
  };
  $("access").addEventListener("click", () => $("token-box").showModal());
  $("token-box").addEventListener("close", () => { $("token").value = ""; }); // also after Cancel
  $("token-form").addEventListener("submit", (event) => {
    event.preventDefault();
    use($("token").value.trim());
  });
  $("forget").addEventListener("click", () => use(""));
  $("close").addEventListener("click", () => $("token-box").close());
  if (secret()) describe(apiRequest);
}
