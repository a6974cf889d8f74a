// Bundles the web UI's third-party libraries and their licences into kvnode/server/api/ui. Run it with `make editor`.

import { build } from "esbuild";
import { copyFile, readFile, writeFile } from "node:fs/promises";

const UI = "../../kvnode/server/api/ui";

// Writes the packages' names and versions, grouped by licence text.
async function writeLicences(path, packages) {
  const byLicence = new Map();
  for (const name of packages) {
    const { version } = JSON.parse(await readFile(`node_modules/${name}/package.json`, "utf8"));
    const licence = (await readFile(`node_modules/${name}/LICENSE`, "utf8")).trim();
    byLicence.set(licence, [...byLicence.get(licence) ?? [], `${name} ${version}`]);
  }
  const parts = [...byLicence].map(([licence, names]) => `${names.join("\n")}\n\n${licence}\n`);
  await writeFile(path, parts.join(`\n${"-".repeat(80)}\n\n`));
}

for (const library of ["codemirror", "jsdiff", "uplot"]) {
  const { metafile } = await build({
    entryPoints: [`${library}.js`],
    outfile: `${UI}/${library}.min.js`,
    bundle: true,
    minify: true,
    format: "esm",
    target: "es2022",
    charset: "utf8",
    legalComments: "none", // the licences are written to a separate file
    metafile: true,
  });
  const names = Object.keys(metafile.inputs).map((path) => /^node_modules\/((?:@[^/]+\/)?[^/]+)/.exec(path)?.[1]);
  await writeLicences(`${UI}/${library}.LICENSE`, new Set(names.filter(Boolean).sort()));
}
await copyFile("node_modules/uplot/dist/uPlot.min.css", `${UI}/uplot.min.css`);

await copyFile("node_modules/js-yaml/dist/js-yaml.min.js", `${UI}/js-yaml.min.js`);
await writeLicences(`${UI}/js-yaml.LICENSE`, ["js-yaml"]);
