/**
 * Bundles every program that `npm start` runs or installs, and writes the V8 code caches. Bundling
 * saves the router 20 MB of memory and a third of its startup CPU time.
 *
 * An installation has no sources, so a bundle must not load or start a file that is not written
 * here.
 */
import { copyFileSync, readFileSync, writeFileSync } from 'node:fs';
import { isBuiltin } from 'node:module';
import { dirname, join } from 'node:path';
import { type BuildOptions, build, type Plugin, stop } from 'esbuild';
import { CACHED_BUNDLES, writeCodeCaches } from '../deploy/package/executables.ts';

const root = dirname(import.meta.dirname);
const dist = join(root, 'dist');

/**
 * The packages that stay outside the bundles, because they load native code from their own
 * directories.
 */
const EXTERNAL_PACKAGES = ['koffi', 'sodium-native'];

/** Node's modules that are slow to load, and that most commands do not need. */
const RARELY_USED_BY_CLI = [
  'node:child_process',
  'node:crypto',
  'node:dns/promises',
  'node:fs/promises',
  'node:readline',
];

const FUNCTION_KEYS: readonly PropertyKey[] = ['length', 'name', 'prototype'];

/** Reports whether a wrapper can stand in for an export: it is no class, and has no properties. */
function isPlainFunction(builtin: object, name: string): boolean {
  const value: unknown = Object.getOwnPropertyDescriptor(builtin, name)?.value;
  if (typeof value !== 'function' || !/^[a-z]/.test(name)) return false;
  return Reflect.ownKeys(value).every((key) => FUNCTION_KEYS.includes(key));
}

/**
 * Loads Node's modules, the external packages and the protobuf library when the
 * code that uses them first runs. esbuild would move their `import` statements to the top of the
 * bundle, which loads them at startup. It would also evaluate all lazy exports of the HTTP modules,
 * which include the whole fetch and WebSocket client.
 * @param deferred The modules that are loaded only when one of their functions is called.
 */
const requireOnFirstUse = (deferred: readonly string[] = []): Plugin => ({
  name: 'require-on-first-use',
  setup(bundler) {
    bundler.onResolve({ filter: /./, namespace: 'required' }, () => ({ external: true }));
    bundler.onResolve({ filter: /^@bufbuild\/protobuf(\/codegenv2)?$/ }, () => ({
      path: './protobuf.cjs',
      namespace: 'required',
    }));
    bundler.onResolve({ filter: /^[^./]/ }, ({ path, kind }) => {
      if (isBuiltin(path) && kind !== 'require-call') return { path, namespace: 'builtin' };
      const isExternal = isBuiltin(path) || EXTERNAL_PACKAGES.includes(path);
      return isExternal ? { path, namespace: 'required' } : null;
    });
    // esbuild drops the pure exports that the bundle does not use, so they are never evaluated.
    bundler.onLoad({ filter: /./, namespace: 'builtin' }, ({ path }) => {
      const builtin = process.getBuiltinModule(path) as Record<string, unknown>;
      const exports = Object.keys(builtin).map((name) => {
        const value =
          deferred.includes(path) && isPlainFunction(builtin, name)
            ? `(...args) => load().${name}(...args)`
            : `/* @__PURE__ */ read('${name}')`;
        return `const _${name} = ${value}; export { _${name} as ${name} };`;
      });
      return {
        contents: `let builtin;
          const load = () => (builtin ??= process.getBuiltinModule('${path}'));
          const read = (name) => load()[name];
          export default /* @__PURE__ */ load(); ${exports.join('\n')}`,
      };
    });
    bundler.onLoad({ filter: /./, namespace: 'required' }, ({ path }) => ({
      contents: `module.exports = require('${path}');`,
    }));
  },
});

const bundleYargs: Plugin = {
  name: 'bundle-yargs',
  setup(bundler) {
    // yargs measures its help texts with this package. Ours are ASCII, and the package builds
    // Unicode tables when it loads, which takes longer than most commands.
    const contents = 'export default (text) => text.length;';
    bundler.onLoad({ filter: /\/string-width\/index\.js$/ }, () => ({ contents }));
    // yargs looks for files relative to its own directory, or else in the working directory.
    bundler.onLoad({ filter: /\/yargs\/lib\/platform-shims\/esm\.mjs$/ }, ({ path }) => {
      const url = "new URL('../../node_modules/yargs/lib/platform-shims/esm.mjs', import.meta.url)";
      return { contents: readFileSync(path, 'utf8').replaceAll('import.meta.url', url) };
    });
  },
};

const bundleRouterLibraries: Plugin = {
  name: 'bundle-router-libraries',
  setup(bundler) {
    // The router pushes no metrics, and this module would load Node's TLS and HTTPS modules.
    bundler.onLoad({ filter: /\/prom-client\/lib\/pushgateway\.js$/ }, () => ({ contents: '' }));
    bundler.onLoad({ filter: /\/fastdp\/io\/data-plane-thread\.ts$/ }, ({ path }) => ({
      contents: readFileSync(path, 'utf8').replaceAll('plane.worker.ts', 'plane.worker.js'),
      loader: 'ts',
    }));
    // Put the YAML library, which is otherwise required at run time, into the code cache.
    bundler.onLoad({ filter: /\/lib\/api\/io\/config-file\.ts$/ }, ({ path }) => ({
      contents: readFileSync(path, 'utf8').replace('createRequire(import.meta.url)', 'require'),
      loader: 'ts',
    }));
  },
};

const BUNDLE = {
  bundle: true,
  absWorkingDir: root,
  // esbuild would ignore a tsconfig.json in the npm package, which is inside node_modules.
  tsconfigRaw: { compilerOptions: { verbatimModuleSyntax: true, alwaysStrict: true } },
  logLevel: 'warning',
} as const satisfies BuildOptions;

const FOR_NODE = {
  ...BUNDLE,
  platform: 'node',
  format: 'esm',
  target: 'node26',
  // This selects the build of @vue/reactivity that has no debugging code.
  conditions: ['production', 'module'],
  // V8 keeps the source in memory, and one non-ASCII character in a comment doubles its size.
  // Strip comments and indentation, but keep names and short lines for readable stack traces.
  minifyWhitespace: true,
  legalComments: 'none',
  lineLimit: 200,
} as const satisfies BuildOptions;

// Each of these bundles is one function, which lib/core/io/code-cache.ts calls. Unlike a module, a
// function can be given a code cache without an experimental flag.
for (const { path, source, lazySources } of CACHED_BUNDLES) {
  const warmUp = lazySources.map((lazy) => `if (isWarmUp) await import('./${lazy}');`).join('');
  await build({
    ...FOR_NODE,
    stdin: { contents: `import './${source}'; ${warmUp}`, resolveDir: root },
    outfile: join(dist, path),
    banner: { js: '(async function (require, bundleUrl, isWarmUp) { "use strict";' },
    footer: { js: '})' },
    define: { 'import.meta.url': 'bundleUrl', 'import.meta.resolve': 'require.resolve' },
    plugins: source.startsWith('cli/')
      ? [requireOnFirstUse(RARELY_USED_BY_CLI), bundleYargs]
      : [requireOnFirstUse(), bundleRouterLibraries],
  });
}

// The programs that start those bundles.
await build({
  ...FOR_NODE,
  entryPoints: { 'router/main': 'router/weaver.ts', 'cli/weave': 'cli/weave.ts' },
  outdir: dist,
});

await build({
  ...FOR_NODE,
  entryPoints: [
    // The router expects its worker script in its own directory.
    { in: 'fastdp/io/data-plane.worker.ts', out: 'router/data-plane.worker' },
    'router/clean-up-main.ts',
    'router/uninstall-node.ts',
    'cli/activate-package-main.ts',
    'scripts/install.ts',
    'scripts/npm-command.ts',
    'scripts/start.ts',
    'scripts/stop.ts',
    'scripts/demo*.ts',
    'scripts/write-code-cache.ts',
  ],
  outbase: root,
  outdir: dist,
  // The data plane needs this package only if the host has no native libsodium.
  external: ['libsodium-wrappers'],
  banner: {
    js: "import { createRequire as requireOfBundle } from 'node:module'; const require = requireOfBundle(import.meta.url);",
  },
  plugins: [requireOnFirstUse(), bundleYargs],
});

// Every Kubernetes node loads the protobuf library. As a bundle of its own, it needs less memory
// than as separate modules, and costs other hosts nothing.
await build({
  ...FOR_NODE,
  stdin: {
    contents: "export * from '@bufbuild/protobuf'; export * from '@bufbuild/protobuf/codegenv2';",
    resolveDir: root,
  },
  outfile: join(dist, 'router/protobuf.cjs'),
  format: 'cjs',
});

// Bundle the CNI plugin, which is copied to Kubernetes nodes as one file. Node starts a CommonJS
// program faster than an ES module.
await build({
  ...BUNDLE,
  entryPoints: [join(root, 'workloads/cni/plugin/weave-net.ts')],
  outfile: join(dist, 'workloads/cni/plugin/weave-net.cjs'),
  platform: 'node',
  format: 'cjs',
  target: 'node26',
});

// Bundle the dashboard; see features/dashboard/README.md.
await build({
  ...BUNDLE,
  entryPoints: ['app.tsx', 'style.css'].map((file) =>
    join(root, 'features/dashboard/browser', file),
  ),
  outdir: join(dist, 'features/dashboard/browser'),
  format: 'esm',
  target: 'es2022',
  jsx: 'automatic',
  jsxImportSource: 'preact',
  minify: true,
});
copyFileSync(
  join(root, 'features/dashboard/browser/index.html'),
  join(dist, 'features/dashboard/browser/index.html'),
);

// esbuild keeps its heap until it exits. A host with 512 MB has no room for that next to the
// running router and the second one that fills the code cache.
await stop();
writeCodeCaches(process.execPath, dist);

// For `npm run coverage`, run the router and the CLI from their sources. In a bundle, code
// that the bundler has left out would count as covered.
if (process.env['NODE_V8_COVERAGE'] !== undefined) {
  for (const [program, source] of [
    ['router/main', 'router/main'],
    ['router/clean-up-main', 'router/clean-up-main'],
    ['cli/weave', 'cli/main'],
  ]) {
    const path = JSON.stringify(join(root, `${source}.ts`));
    writeFileSync(join(dist, `${program}.js`), `#!/usr/bin/env node\nimport ${path};\n`);
  }
}
