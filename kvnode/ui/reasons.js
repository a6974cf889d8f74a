// @ts-check
// The machine-readable reason of an error response. Other modules branch on it, never on a message.
//
// A node before 0.6.0 sends no reason, and may respond during a rolling upgrade. Its messages are
// recognized here, with the patterns of `net/error_texts.py`.

/** @type {[string, RegExp][]} */
const MESSAGES = [
  ["no_leader", /^No cluster leader$/],
  ["acls_unconfirmed", /^No cluster leader has confirmed/],
  ["out_of_service", /^this node is out of service/],
  ["acl_not_found", /^ACL not found$/],
];

/**
 * Whether a transaction or a batch failed only because keys have changed.
 * @param {string} body
 */
function isCasFailure(body) {
  try {
    /** @type {{ Errors: { What: string }[] }} */
    const { Errors } = JSON.parse(body);
    return Errors.every(({ What }) => /(index is stale|a session holds the key)$/.test(What));
  } catch {
    return false;
  }
}

/**
 * Returns the reason of an error response, or "" if it has none.
 * @param {Response} response
 * @param {string} body
 */
export function reasonOf(response, body) {
  const reason = response.headers.get("X-Kvnode-Error-Reason");
  if (reason) return reason;
  if (response.status === 409 && isCasFailure(body)) return "cas_failed";
  return MESSAGES.find(([, pattern]) => pattern.test(body))?.[0] ?? "";
}

/**
 * Whether a request failed because the cluster has no leader.
 * @param {{ reason?: string }} error
 */
export const lacksLeader = ({ reason }) => reason === "no_leader" || reason === "acls_unconfirmed";
