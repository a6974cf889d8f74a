// The access token of this tab. It is kept for the tab alone, and goes with it.

import { $, make } from "./dom.js";

const NAME = "kvnode-token";

export const secret = () => sessionStorage.getItem(NAME) ?? "";

// Whether access rules are known to be on: what is listed may not be all.
export const isLimited = () => !$("access").hidden;

// Access rules are on: offer to show a token, or another one.
export function offerToken() {
  $("access").hidden = false;
}

// A policy with its rules, if the token may read them.
async function policyRow(ask, { ID, Name }) {
  const rules = await ask("GET", `../v1/acl/policy/${ID}`).then((answer) => answer.json()).then(({ Rules }) => Rules)
    .catch(() => "This token may not read its rules.");
  return make("details", {}, make("summary", { textContent: Name }), make("pre", { textContent: rules || "everything" }));
}

async function describe(ask) {
  $("access").hidden = false;
  $("rights").replaceChildren();
  if (!secret()) {
    $("access").textContent = "Use a token";
    return;
  }
  try {
    const token = await (await ask("GET", "../v1/acl/token/self")).json();
    const [policies, roles] = [token.Policies ?? [], token.Roles ?? []];
    $("access").textContent = token.Description || "Token in use";
    $("rights").replaceChildren(
      make("p", { textContent: policies.length ? "It may do what these policies say:" : "It has no policy of its own." }),
      ...await Promise.all(policies.map((policy) => policyRow(ask, policy))),
      make("p", { textContent: roles.length ? `Roles: ${roles.map(({ Name }) => Name).join(", ")}` : "" }));
  } catch (error) { // it is unknown, or nobody can say
    $("access").textContent = "Token not confirmed";
    $("rights").textContent = error.message;
  }
}

// `changed` shows everything anew, with the other rights.
export function startAccess(ask, changed) {
  const use = async (value) => {
    if (value) sessionStorage.setItem(NAME, value);
    else sessionStorage.removeItem(NAME);
    $("token-box").close();
    $("toast").hidden = true;
    await describe(ask);
    changed();
  };
  $("access").addEventListener("click", () => $("token-box").showModal());
  $("token-box").addEventListener("close", () => { $("token").value = ""; }); // also what was not used
  $("token-form").addEventListener("submit", (event) => {
    event.preventDefault();
    use($("token").value.trim());
  });
  $("forget").addEventListener("click", () => use(""));
  $("close").addEventListener("click", () => $("token-box").close());
  if (secret()) describe(ask);
}
