// Bundles the web UI's third-party libraries and their licences into kvnode/server/api/ui. Run it with `make editor`.

import { build } from "esbuild";
import { copyFile, readFile, writeFile } from "node:fs/promises";

const UI = "../../kvnode/server/api/ui";

// js-yaml has no options for these changes. The build fails if a new release no longer matches a patch.
const YAML_PATCHES = [
  // Accept any indentation inside brackets and quotes, as PyYAML does. YAML 1.2 forbids even a closing bracket
  // that is aligned with its key, but that style is common.
  { find: 'throwError(state, "deficient indentation");', replacement: ";", count: 2 },
  // Report an error in a key that is a collection at that key, instead of at the start of the text.
  {
    find: "addValue(state, value, frame.tag);",
    replacement: "state.position = frame.position; addValue(state, value, frame.tag);",
    count: 1,
  },
];

const patchYaml = {
  name: "patch-js-yaml",
  setup(bundler) {
    bundler.onLoad({ filter: /js-yaml\.mjs$/ }, async ({ path }) => {
      let contents = await readFile(path, "utf8");
      for (const { find, replacement, count } of YAML_PATCHES) {
        const parts = contents.split(find);
        if (parts.length - 1 !== count) {
          throw new Error(`js-yaml has ${parts.length - 1} matches of \`${find}\`, not ${count}; update YAML_PATCHES`);
        }
        contents = parts.join(replacement);
      }
      return { contents };
    });
  },
};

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

for (const library of ["codemirror", "js-yaml", "jsdiff", "preact", "uplot"]) {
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
    plugins: [patchYaml],
  });
  const names = Object.keys(metafile.inputs).map((path) => /^node_modules\/((?:@[^/]+\/)?[^/]+)/.exec(path)?.[1]);
  await writeLicences(`${UI}/${library}.LICENSE`, new Set(names.filter(Boolean).sort()));
}
await copyFile("node_modules/uplot/dist/uPlot.min.css", `${UI}/uplot.min.css`);
