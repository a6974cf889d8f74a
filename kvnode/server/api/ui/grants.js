// @ts-check
// Names everything that gives a token or a role its rights.

/**
 * @typedef {object} Grantee
 * @property {{ Name: string }[]} [Policies]
 * @property {{ Name: string }[]} [Roles]
 * @property {{ ServiceName: string }[]} [ServiceIdentities]
 * @property {{ NodeName: string }[]} [NodeIdentities]
 * @property {{ TemplateName: string, TemplateVariables?: { name: string } }[]} [TemplatedPolicies]
 */

/** @param {Grantee} item */
export const grantsOf = (item) => [
  ...(item.Policies ?? []).map(({ Name }) => Name),
  ...(item.Roles ?? []).map(({ Name }) => `role: ${Name}`),
  ...(item.ServiceIdentities ?? []).map(({ ServiceName }) => `service: ${ServiceName}`),
  ...(item.NodeIdentities ?? []).map(({ NodeName }) => `node: ${NodeName}`),
  ...(item.TemplatedPolicies ?? []).map(({ TemplateName, TemplateVariables }) =>
    `${TemplateName} ${TemplateVariables?.name ?? ""}`.trim(),
  ),
];
