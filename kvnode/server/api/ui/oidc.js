// Signing in through an OpenID Connect provider. The tab leaves the UI for the provider's page, so a pending
// login is kept in session storage.

import { apiRequest, getJson, setSecret } from "./api.js";

const PENDING = "kvnode-oidc-login";
const RESPONSE = "kvnode-oidc-response";
const ISSUED = "kvnode-oidc-accessor"; // of the token that a login in this tab has created

function take(name) {
  const value = sessionStorage.getItem(name);
  sessionStorage.removeItem(name);
  return value;
}

// The tab's old token may have expired, so these requests have none.
async function post(route, fields) {
  const response = await apiRequest("POST", `../v1/acl/oidc/${route}`, { body: JSON.stringify(fields), token: "" });
  if (!response.ok) throw new Error("the route was not found. A proxy may block it.");
  return response.json();
}

export const listProviders = () => getJson("../v1/internal/ui/oidc-auth-methods?stale", undefined, "");
export const saveResponse = (query) => sessionStorage.setItem(RESPONSE, query);

// Sends the browser to the provider of an auth method.
export async function startLogin(method) {
  const nonce = [...crypto.getRandomValues(new Uint8Array(20))].map((byte) => byte.toString(16).padStart(2, "0")).join("");
  const redirect = new URL("oidc/callback", location).href;
  const { AuthURL } = await post("auth-url", { AuthMethod: method, RedirectURI: redirect, ClientNonce: nonce });
  const state = new URL(AuthURL).searchParams.get("state");
  sessionStorage.setItem(PENDING, JSON.stringify({ method, nonce, state, place: location.hash }));
  location.assign(AuthURL);
}

// Exchanges the provider's response, if there is one, for a token, and returns to the view where the login began.
export async function finishLogin() {
  const query = take(RESPONSE);
  if (query === null) return;
  const response = new URLSearchParams(query);
  const pending = JSON.parse(take(PENDING));
  // Otherwise a link could sign the user in to someone else's account, or show someone else's text as an error.
  if (!pending || pending.state !== response.get("state")) throw new Error("it did not start in this browser tab. Try again.");
  history.replaceState(null, "", pending.place);
  if (response.has("error")) throw new Error(`the provider reports "${response.get("error_description") || response.get("error")}".`);
  const fields = { AuthMethod: pending.method, State: pending.state, Code: response.get("code"), ClientNonce: pending.nonce };
  const token = await post("callback", fields);
  setSecret(token.SecretID);
  sessionStorage.setItem(ISSUED, token.AccessorID);
}

// Deletes the current token if a login in this tab has created it. If that fails, the token expires later.
export async function revokeLogin(accessor) {
  if (take(ISSUED) === accessor) await apiRequest("POST", "../v1/acl/logout").catch(() => {});
}
