// The permissions of the current token. They only decide what the UI offers; the node authorizes every request.

import { getJson } from "./api.js";

const BATCH_MAX = 200;
const GENERAL = {
  readCluster: "operator:read:one:",
  writeCluster: "operator:write:one:",
  readAcls: "acl:read:one:",
  writeAcls: "acl:write:one:",
  readMetrics: "agent:read:any:",
  readAllServices: "service:read:all:",
  readAllNodes: "node:read:all:",
  readAllSessions: "session:read:all:",
  readAllKeys: "key:read:all:",
  readAnyKey: "key:read:any:",
  readAnyService: "service:read:any:",
  readAnyNode: "node:read:any:",
  readAnySession: "session:read:any:",
};

// The results for GENERAL. Everything is offered until the node has responded.
export const may = Object.fromEntries(Object.keys(GENERAL).map((name) => [name, true]));

let enabled = null; // whether ACLs are enabled; null if unknown
export const hasAcls = () => enabled;

const check = (permissions, token) => getJson("api/permissions?stale", permissions, token);

// Updates `may`, and returns a string that changes whenever the token's rules do.
export async function loadPermissions() {
  const { ACLs, Allowed, Rights } = await check(Object.values(GENERAL));
  enabled = ACLs;
  Object.keys(GENERAL).forEach((name, at) => { may[name] = Allowed[at]; });
  return Rights;
}

// Whether a token other than the current one is known to have a permission.
export const isGrantedTo = (token, permission) => check([permission], token).then(({ Allowed }) => Allowed[0], () => false);

// Returns one boolean per permission, which has the format `resource:access:scope:name`. The scope is `one`
// for a name, and `all` or `any` for a prefix. If the check fails, the action stays available.
export async function allowed(...permissions) {
  const results = [];
  for (let at = 0; at < permissions.length; at += BATCH_MAX) {
    const batch = permissions.slice(at, at + BATCH_MAX);
    const response = enabled === false ? null : await check(batch).catch(() => null);
    results.push(...response?.Allowed ?? batch.map(() => true));
  }
  return results;
}
