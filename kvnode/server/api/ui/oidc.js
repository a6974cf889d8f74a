// Signing in through an OpenID Connect provider. The tab leaves the UI for the provider's page, so a pending
// login is kept in session storage. A tab with unsaved edits stays, and a second tab relays the provider's response to it.

import { apiRequest, getJson } from "./api.js";

const PENDING = "kvnode-oidc-login";
const RESPONSE = "kvnode-oidc-response";
const RELAY = "kvnode-oidc-relay"; // in the second tab: the name of the channel to the first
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

// Passes the provider's response to the tab in which the login began.
export function saveResponse(query) {
  const relay = take(RELAY);
  if (relay === null) sessionStorage.setItem(RESPONSE, query);
  else {
    new BroadcastChannel(relay).postMessage(query);
    window.close();
  }
}

// Sends this tab to the provider of an auth method. Given a blank `otherTab`, sends that one and waits for the response.
export async function startLogin(method, otherTab) {
  const nonce = [...crypto.getRandomValues(new Uint8Array(20))].map((byte) => byte.toString(16).padStart(2, "0")).join("");
  const redirect = new URL("oidc/callback", location).href;
  const { AuthURL } = await post("auth-url", { AuthMethod: method, RedirectURI: redirect, ClientNonce: nonce });
  const state = new URL(AuthURL).searchParams.get("state");
  sessionStorage.setItem(PENDING, JSON.stringify({ method, nonce, state, place: location.hash }));
  if (!otherTab) {
    location.assign(AuthURL);
    return;
  }
  const channel = new BroadcastChannel(nonce);
  otherTab.sessionStorage.setItem(RELAY, nonce);
  otherTab.opener = null; // or the provider's page could navigate this tab
  otherTab.location = AuthURL;
  saveResponse(await new Promise((resolve) => { channel.onmessage = ({ data }) => resolve(data); }));
  channel.close();
}

// Exchanges the provider's response, if there is one, for a token's secret, and returns to the view where the login began.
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
  sessionStorage.setItem(ISSUED, token.AccessorID);
  return token.SecretID;
}

// Deletes the current token if a login in this tab has created it. If that fails, the token expires later.
export async function revokeLogin(accessor) {
  if (take(ISSUED) === accessor) await apiRequest("POST", "../v1/acl/logout").catch(() => {});
}
