// The parts of Preact that the web UI uses. See kvnode/server/api/ui/dom.js.
export { Fragment, h, render } from "preact";
export { useEffect, useState } from "preact/hooks";
