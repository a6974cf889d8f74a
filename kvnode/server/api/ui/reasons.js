// @ts-check
// The machine-readable reason of an error response. Other modules branch on it, never on a message.

/**
 * Returns the reason of an error response, or "" if it has none.
 * @param {Response} response
 */
export const reasonOf = (response) => response.headers.get("X-Kvnode-Error-Reason") ?? "";

/**
 * Whether a request failed because the cluster has no leader.
 * @param {{ reason?: string }} error
 */
export const lacksLeader = ({ reason }) => reason === "no_leader" || reason === "acls_unconfirmed";
