// The page to which a provider redirects the browser. It passes the provider's response on to the UI, and
// leaves no code in the address bar or the browser's history.

import { saveResponse } from "./oidc.js";

saveResponse(location.search);
location.replace("../");
