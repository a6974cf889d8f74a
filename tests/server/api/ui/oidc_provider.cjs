// Runs npm's certified `oidc-provider` on loopback, with a new signing key at each start. Its sign-in page
// accepts any password. Arguments: the path of the package, and the settings as JSON.

const { generateKeyPairSync } = require("node:crypto");
const { pathToFileURL } = require("node:url");

const {
  issuer, client, accounts,
  tls, // the key and the certificate
  proxyAddress, // only the browser's pages are served to other addresses
  groupsScope = "profile",
  claimsInIdToken = false, // otherwise only the userinfo endpoint has them
  secretHasExpired = false,
  // The package has no options for these two, so they are imitated in front of it.
  postOnly = false,
  userinfoChallenge,
} = JSON.parse(process.argv[3]);

import(pathToFileURL(`${process.argv[2]}/lib/index.js`)).then(({ default: Provider }) => {
  const { privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
  const claims = { profile: ["name"], email: ["email"], groups: [] };
  claims[groupsScope].push("groups", "groups_direct", "roles");
  const serve = new Provider(issuer, {
    clients: [{ ...client, id_token_signed_response_alg: "ES256", client_secret_expires_at: secretHasExpired ? 1 : 0 }],
    jwks: { keys: [privateKey.export({ format: "jwk" })] },
    pkce: { required: () => true },
    claims,
    conformIdTokenClaims: !claimsInIdToken,
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, ...accounts[sub] }) }),
  }).callback();

  require(tls ? "node:https" : "node:http").createServer(tls ?? {}, (request, response) => {
    const { url, headers, socket } = request;
    if (proxyAddress && socket.remoteAddress !== proxyAddress && !/^\/(auth|interaction)/.test(url)) socket.destroy();
    else if (postOnly && url === "/token" && headers.authorization) response.writeHead(401).end('{"error":"access_denied","error_description":"Unauthorized"}');
    else if (userinfoChallenge && url === "/me") response.writeHead(401, { "WWW-Authenticate": userinfoChallenge }).end();
    else serve(request, response);
  }).listen(new URL(issuer).port, "127.0.0.1", () => console.log("listening"));
});
