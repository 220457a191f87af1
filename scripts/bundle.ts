/**
 * The second build step. It creates one bundle for the router and another for its worker thread.
 * Bundling saves 20 MB of memory and a third of the startup CPU time. It also bundles the CLI,
 * the CNI plugin, and the dashboard for browsers.
 *
 * The bundler reads the TypeScript sources rather than the compiled files. The compiled entry
 * points in `dist/` are not safe to use as input, because the previous build may have overwritten
 * them with bundles.
 */
import { copyFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { build, type Plugin } from 'esbuild';

const dist = dirname(dirname(fileURLToPath(import.meta.url)));
const root = dirname(dist);

/**
 * Code that defines `require` at the top of each bundle. Bundled CommonJS libraries call `require`,
 * which is not available in ES modules.
 */
const REQUIRE =
  "import { createRequire as requireOfBundle } from 'node:module';" +
  'const require = requireOfBundle(import.meta.url);';

/**
 * Loads Node's HTTP modules and the protobuf library with `require`, when the code that uses them
 * first runs. esbuild would move their `import` statements to the top of the bundle, which loads
 * them at startup. It would also evaluate all lazy exports of the HTTP modules, which on Node 24
 * include the whole fetch and WebSocket client.
 */
const requireOnFirstUse: Plugin = {
  name: 'require-on-first-use',
  setup(bundler) {
    bundler.onResolve({ filter: /^node:http[s2]?$/ }, ({ path, kind }) =>
      kind === 'import-statement' ? { path, namespace: 'required' } : null,
    );
    bundler.onResolve({ filter: /^@bufbuild\/protobuf(\/codegenv2)?$/ }, () => ({
      path: './protobuf.cjs',
      namespace: 'required',
    }));
    bundler.onResolve({ filter: /./, namespace: 'required' }, () => ({ external: true }));
    bundler.onLoad({ filter: /./, namespace: 'required' }, ({ path }) => ({
      contents: `module.exports = require('${path}');`,
    }));
  },
};

/**
 * Entry points, keyed by output path in `dist/`. The router expects its worker script in its own
 * directory.
 */
const PROGRAMS = {
  'router/main.js': 'router/main.ts',
  'router/data-plane.worker.js': 'fastdp/io/data-plane.worker.ts',
};

for (const [outfile, entry] of Object.entries(PROGRAMS)) {
  await build({
    entryPoints: [join(root, entry)],
    outfile: join(dist, outfile),
    bundle: true,
    platform: 'node',
    format: 'esm',
    target: 'node20',
    banner: { js: REQUIRE },
    plugins: [requireOnFirstUse],
    // V8 keeps the source in memory, and one non-ASCII character in a comment doubles its size.
    // Strip comments and indentation, but keep names and short lines for readable stack traces.
    minifyWhitespace: true,
    lineLimit: 200,
    // Leave these packages out of the bundle, because they load native code, WebAssembly or other
    // files from their own directories, or because most routers never use them.
    external: [
      'koffi',
      'sodium-native',
      'libsodium-wrappers',
      'pino',
      'yaml',
      'lossless-json',
      're2js',
    ],
    logLevel: 'warning',
  });
}

// Every Kubernetes node loads the protobuf library. As a bundle of its own, it needs less memory
// than as separate modules, and costs other hosts nothing.
await build({
  stdin: {
    contents: "export * from '@bufbuild/protobuf'; export * from '@bufbuild/protobuf/codegenv2';",
    resolveDir: root,
  },
  outfile: join(dist, 'router/protobuf.cjs'),
  bundle: true,
  platform: 'node',
  format: 'cjs',
  target: 'node20',
  minifyWhitespace: true,
  lineLimit: 200,
  logLevel: 'warning',
});

// Bundle the CLI, which otherwise spends most of its time loading modules. Code that only
// `weave join` needs goes into separate chunks.
await build({
  entryPoints: [join(root, 'cli/main.ts')],
  outdir: join(dist, 'cli'),
  chunkNames: 'chunk-[hash]',
  bundle: true,
  splitting: true,
  platform: 'node',
  format: 'esm',
  target: 'node20',
  // yargs looks for files relative to its own directory.
  external: ['libsodium-wrappers', 'yargs'],
  logLevel: 'warning',
});

// Bundle the CNI plugin, which is copied to Kubernetes nodes as one file. Node starts a CommonJS
// program faster than an ES module.
await build({
  entryPoints: [join(root, 'cni/plugin/weave-net.ts')],
  outfile: join(dist, 'cni/plugin/weave-net.cjs'),
  bundle: true,
  platform: 'node',
  format: 'cjs',
  target: 'node20',
  logLevel: 'warning',
});

// Bundle the dashboard; see dashboard/README.md.
await build({
  entryPoints: ['app.tsx', 'style.css'].map((file) => join(root, 'dashboard/browser', file)),
  outdir: join(dist, 'dashboard/browser'),
  bundle: true,
  format: 'esm',
  target: 'es2022',
  minify: true,
  logLevel: 'warning',
});
copyFileSync(
  join(root, 'dashboard/browser/index.html'),
  join(dist, 'dashboard/browser/index.html'),
);

// For `npm run coverage`, run the router and the CLI from their separate modules. In a bundle, code
// that the bundler has left out would count as covered.
if (process.env['NODE_V8_COVERAGE'] !== undefined) {
  await build({
    entryPoints: ['router/main.ts', 'cli/main.ts'].map((file) => join(root, file)),
    outdir: dist,
    format: 'esm',
    sourcemap: true,
    logLevel: 'warning',
  });
}
