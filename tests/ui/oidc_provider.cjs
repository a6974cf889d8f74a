// Runs npm's certified `oidc-provider` on loopback, with a new signing key at each start. Its sign-in page
// accepts any password. Arguments: the path of the package, and the settings as JSON.

const { generateKeyPairSync } = require("node:crypto");
const { pathToFileURL } = require("node:url");

const { port, client, accounts } = JSON.parse(process.argv[3]);

import(pathToFileURL(`${process.argv[2]}/lib/index.js`)).then(({ default: Provider }) => {
  const { privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
  new Provider(`http://127.0.0.1:${port}`, {
    clients: [{ ...client, id_token_signed_response_alg: "ES256" }],
    jwks: { keys: [privateKey.export({ format: "jwk" })] },
    pkce: { required: () => true },
    claims: { profile: ["name", "groups"], email: ["email"] }, // served by the userinfo endpoint
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, ...accounts[sub] }) }),
  }).listen(port, "127.0.0.1", () => console.log("listening"));
});
