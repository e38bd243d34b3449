// node bundle.mjs DIRECTORY: bundles the dashboard into DIRECTORY, with a gzipped copy of each file.
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { basename, join } from "node:path";
import { gzipSync } from "node:zlib";
import { build } from "esbuild";

const directory = process.argv[2];
const { metafile } = await build({
  entryPoints: ["src/main.tsx", "src/icon.svg"],
  outdir: join(directory, "assets"),
  entryNames: "[name]-[hash]",
  loader: { ".svg": "copy" },
  bundle: true,
  splitting: true,
  minify: true,
  format: "esm",
  target: ["chrome123", "firefox124", "safari17.5"],
  metafile: true,
});

const outputs = Object.keys(metafile.outputs);
const script = outputs.find((path) => metafile.outputs[path].entryPoint === "src/main.tsx");
const { imports, cssBundle } = metafile.outputs[script];
const url = (path) => `assets/${basename(path)}`;
const head = [
  `<link rel="icon" href="${url(outputs.find((path) => path.endsWith(".svg")))}">`,
  `<link rel="stylesheet" href="${url(cssBundle)}">`,
  `<script type="module" src="${url(script)}"></script>`,
  ...imports
    .filter(({ kind }) => kind === "import-statement")
    .map(({ path }) => `<link rel="modulepreload" href="${url(path)}">`),
];
const page = join(directory, "index.html");
writeFileSync(page, readFileSync("src/index.html", "utf8").replace("<!-- assets -->", head.join("\n")));

// The libraries' licences require their notices to be included in every copy.
const { dependencies } = JSON.parse(readFileSync("package.json", "utf8"));
const notices = Object.entries(dependencies).map(([name, version]) => {
  const library = join("node_modules", name);
  const file = readdirSync(library).find((entry) => /^licen[cs]e/i.test(entry));
  return `${name} ${version}\n\n${readFileSync(join(library, file), "utf8")}`;
});
writeFileSync(join(directory, "licenses.txt"), notices.join("\n\n"));

for (const path of [page, ...outputs]) {
  writeFileSync(`${path}.gz`, gzipSync(readFileSync(path), { level: 9 }));
}
