// The sign-in screen, and the dialog that describes the current token.

import { getJson, hashOf, secret, setLocalReads, setSecret } from "./api.js";
import { $, button, make, redraw } from "./dom.js";
import { forgetAll, keepCurrent, renew } from "./freshness.js";
import { grantsOf } from "./grants.js";
import { finishLogin, listProviders, revokeLogin, startLogin } from "./oidc.js";
import { tags } from "./page.js";
import { hasAcls, loadPermissions, may } from "./permissions.js";
import { lacksLeader } from "./reasons.js";

const FOLDERS_MAX = 20;

let token = null; // the current token, once the node has described it
let prefixes = null; // the key prefixes that it may write, once they are known
let rights; // identifies its rules, once they are known
let isSkipped = false; // whether the user chose to continue without a token
let whenChanged, mayHandOver; // see `startSignIn`

export const ownToken = () => token;
export const ownFolder = () => (prefixes?.length === 1 && prefixes[0].endsWith("/") ? prefixes[0] : "");
export const isSigningIn = () => !$("sign-in").hidden;

const isUnknownToken = (error) => error.status === 403 && error.reason === "acl_not_found";
// A stale read fails for lack of a leader only if ACLs are enabled and the node cannot confirm them. Such a node
// still serves its members and metrics to a token, so signing in must remain possible.
const isUnconfirmed = lacksLeader;

const showFailure = ({ message }) => { $("provider-problem").textContent = `Signing in failed: ${message}`; };

async function signInWith(method) {
  $("provider-problem").textContent = "";
  const hasEdits = !window.dispatchEvent(new Event("beforeunload", { cancelable: true }));
  const otherTab = hasEdits ? window.open() : null;
  try {
    await startLogin(method, otherTab);
    if (otherTab) await use(await finishLogin());
  } catch (error) {
    otherTab?.close();
    showFailure(error);
  }
}

const providerButton = ({ Name, DisplayName }) => button(`Sign in with ${DisplayName || Name}`, () => signInWith(Name), "primary");

async function showProviders() {
  const providers = await listProviders().catch(() => []); // a token can still be entered
  const hasAny = providers.length > 0;
  redraw($("providers"), ...providers.map(providerButton));
  $("providers").hidden = !hasAny;
  $("token-lead").textContent = hasAny ? "Or enter" : "Enter";
  $("use-token").className = hasAny ? "" : "primary";
  if (!$("token").value) $("providers").firstChild?.focus();
}

function showScreen(shown, problem = "") {
  $("sign-in").hidden = !shown;
  $("console").hidden = shown;
  $("token").value = "";
  $("token-problem").textContent = problem;
  $("provider-problem").textContent = "";
  $("sign-in").close();
  if (!shown) return;
  $("sign-in").showModal();
  $("token").focus();
  showProviders();
}

// Completes a sign-in if a provider has just redirected the browser here.
export async function resumeSignIn() {
  try {
    const issued = await finishLogin();
    if (issued) setSecret(issued);
  } catch (error) {
    showScreen(true);
    showFailure(error);
  }
}

const folderLink = (prefix) => make("a", { href: hashOf(prefix.slice(0, prefix.lastIndexOf("/") + 1)) }, prefix);

// Links to the folders of the token, including those that have no keys yet.
function drawFolders() {
  $("own-folders").hidden = !prefixes || prefixes.includes("") || !(prefixes.length || token?.Person);
  if (prefixes) redraw($("own-folders"), prefixes.length ? "You may write under" : "You may not write in any folder.", ...prefixes.slice(0, FOLDERS_MAX).map(folderLink), prefixes.length > FOLDERS_MAX ? "…" : "");
}

function setToken(value) {
  setSecret(value);
  token = prefixes = null;
  rights = undefined;
  $("toast").hidden = true;
  drawFolders();
  forgetAll(true);
}

async function readToken() {
  const latest = await loadPermissions();
  const haveChanged = rights !== undefined && latest !== rights;
  rights = latest;
  if (haveChanged) {
    token = prefixes = null;
    forgetAll(false);
    renew();
  }
  if (hasAcls() && secret()) token ??= await getJson("../v1/acl/token/self?stale");
  if (token) prefixes ??= await getJson("api/folders?stale").catch(() => null); // signing in works without them
}

// Rereads the token's permissions. Opens the sign-in screen if the token is no longer valid, or if there is
// none and anonymous requests may read nothing.
async function readAccess() {
  let isOutage = false;
  try {
    await readToken();
  } catch (error) {
    isOutage = isUnconfirmed(error);
    if (isUnknownToken(error) && secret()) {
      setToken("");
      showScreen(true, "Your token has expired or was deleted. Sign in again.");
    } else if (!isOutage) throw error;
  }
  setLocalReads(!isOutage);
  drawFolders();
  $("access").hidden = !hasAcls() && !isOutage;
  $("access").textContent = !secret() ? "Sign in" : token ? token.Person?.Name || token.Description || "Signed in" : "Token not verified";
  if (secret() || isSkipped || isSigningIn()) return;
  if (isOutage && hasAcls() === null) showScreen(true, "The cluster has no leader. Sign in to see its members.");
  else if (!Object.values(may).includes(true)) showScreen(true);
}

export const loadAccess = keepCurrent({
  load: readAccess,
  poll: (hasFailed) => readAccess().then(() => { if (hasFailed) renew(); }), // the node is back, so every failed read is repeated
  forget: () => $("token-box").close(),
});

async function use(value) {
  if (!await mayHandOver(value)) return;
  isSkipped ||= !value;
  setToken(value);
  showScreen(false);
  await loadAccess();
  whenChanged();
}

// Throws if the node rejects a token. In a long outage it describes no token, but still checks those that read its members.
async function verify(value) {
  try {
    await getJson("../v1/acl/token/self?stale", undefined, value);
  } catch (error) {
    if (!isUnconfirmed(error)) throw error;
    await getJson("api/cluster", undefined, value).catch((denial) => {
      if (denial.status !== 403 && !lacksLeader(denial)) throw denial;
      throw new Error("This token cannot be verified without a leader. Until there is one, only a token with operator:read can sign in.");
    });
  }
}

async function signIn(event) {
  event.preventDefault();
  const value = $("token").value.trim();
  $("token-problem").textContent = "";
  try {
    if (!/^[ -~]+$/.test(value)) throw new Error("A secret ID contains only ASCII characters. Check what you pasted.");
    await verify(value);
  } catch (error) {
    $("token-problem").textContent = isUnknownToken(error)
      ? "This token does not exist or has expired. Enter its secret ID, not its accessor ID." : error.message;
    return;
  }
  await use(value);
}

// Renders a policy, with its rules if the token may read them.
async function policyRow({ ID, Name }) {
  const rules = !may.readAcls ? "The rules are hidden, because this token lacks acl:read."
    : await getJson(`../v1/acl/policy/${ID}`).then(({ Rules }) => Rules, ({ message }) => message);
  return make("details", { key: ID }, make("summary", {}, Name), make("pre", {}, rules || "(no rules)"));
}

async function describe() {
  const { AccessorID, Description, ExpirationTime, Person, Policies = [] } = token ?? {};
  const others = grantsOf({ ...token, Policies: [] });
  $("token-title").textContent = Person?.Name || Description || "ACL token";
  redraw($("rights"), ...!token ? [] : [
    make("p", { className: "quiet" }, "Accessor ID ", make("code", {}, AccessorID)),
    ...Person ? [make("p", { className: "quiet" }, "Account ", make("code", {}, Person.Subject), ` at ${Person.Issuer}`)] : [],
    make("p", {}, ExpirationTime ? `Expires ${new Date(ExpirationTime).toLocaleString()}` : ""),
    make("p", {}, Policies.length ? "Policies:" : others.length ? "" : "Nothing is attached to this token."),
    ...await Promise.all(Policies.map(policyRow)),
    ...others.length ? [make("p", {}, "Roles, identities and templates:"), tags(others)] : [],
  ]);
  $("token-box").showModal();
}

// `changed` is called after the token has changed. `handOver` tells whether a token may take over the unsaved edits.
export function startSignIn(changed, mayLeave, handOver) {
  [whenChanged, mayHandOver] = [changed, handOver];
  $("access").addEventListener("click", () => (secret() ? describe() : showScreen(true)));
  window.addEventListener("keydown", (event) => { if (isSigningIn() && event.key === "Escape") event.preventDefault(); });
  $("token-form").addEventListener("submit", signIn);
  $("anonymous").addEventListener("click", () => use(""));
  $("sign-out").addEventListener("click", async () => {
    if (!mayLeave()) return;
    await revokeLogin(token?.AccessorID);
    setSecret("");
    location.reload(); // drops everything that was read with the token
  });
}
