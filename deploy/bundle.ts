/**
 * Second step of the build: joins the router, and each of its threads, with everything it imports
 * into one file. Threads do not share loaded modules, so this saves a router 20 MB and a
 * third of the processor time of its start. The command line would gain nothing. The status page
 * becomes one script for browsers.
 *
 * It reads the TypeScript sources, because the compiler writes only files that have changed: the
 * compiled entry point may already be a bundle, with old versions of the other files.
 */
import { copyFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { build } from 'esbuild';

const dist = dirname(dirname(fileURLToPath(import.meta.url)));
const root = dirname(dist);

/** CommonJS libraries in a bundle call `require`, which an ES module does not have. */
const REQUIRE =
  "import { createRequire as requireOfBundle } from 'node:module';" +
  'const require = requireOfBundle(import.meta.url);';

/** By file in `dist/`. The router looks for its threads beside itself. */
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
    // These load native code, WebAssembly or files from their own folders.
    external: ['koffi', 'sodium-native', 'libsodium-wrappers', 'pino', 'yaml'],
    logLevel: 'warning',
  });
}

// The status page, see dashboard/README.md.
await build({
  entryPoints: [join(root, 'dashboard/browser/app.ts')],
  outfile: join(dist, 'dashboard/browser/app.js'),
  bundle: true,
  format: 'esm',
  target: 'es2022',
  minify: true,
  logLevel: 'warning',
});
for (const file of ['index.html', 'style.css'])
  copyFileSync(join(root, 'dashboard/browser', file), join(dist, 'dashboard/browser', file));
