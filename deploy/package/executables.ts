/** The programs that `npm run package` builds. Paths are relative to `dist/`. */
import { spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { resolvePackageFile } from '../../lib/core/io/package-file.ts';

export type Architecture = 'x64' | 'arm64';

/**
 * The Node version in the packages and the container image, and the hash of its npm package for
 * each architecture. pin-inputs.sh writes the hashes. The `engines` field of package.json lists all
 * supported versions.
 */
export const NODE_RUNTIME: {
  readonly version: string;
  readonly integrity: Readonly<Record<Architecture, string>>;
} = JSON.parse(
  readFileSync(resolvePackageFile(import.meta.url, 'deploy/package/node-runtime.json'), 'utf8'),
);

/** Programs that run on the bundled Node. */
export const NODE_PROGRAMS: readonly { readonly name: string; readonly entry: string }[] = [
  { name: 'weaver', entry: 'router/main.js' },
  { name: 'weave', entry: 'cli/weave.js' },
  // `weave setup` installs this CNI plugin on hosts without Kubernetes.
  { name: 'weave-net', entry: 'workloads/cni/plugin/weave-net.cjs' },
];

/** Patterns, from the project's root, for the results of the build that an installation needs. */
export const INSTALLED_BUNDLES: readonly string[] = [
  'dist/cli/{activate-package-main,weave,weave.bundle}.js',
  'dist/features/dashboard/browser/{app.js,index.html,style.css}',
  'dist/router/{clean-up-main,data-plane.worker,main,uninstall-node,weaver.bundle}.js',
  'dist/router/protobuf.cjs',
  'dist/version',
  'dist/workloads/cni/plugin/weave-net.cjs',
];

/**
 * The bundles that have V8 code caches. A cache is filled by a harmless run with the arguments
 * `warmUp`, which also loads the modules in `lazySources`.
 */
export const CACHED_BUNDLES = [
  {
    path: 'router/weaver.bundle.js',
    source: 'router/main.ts',
    warmUp: ['--check-config', '--print-identity'],
    lazySources: [
      'router/router.ts',
      'router/http/server.ts',
      'router/report/http-routes.ts',
      'workloads/names/name-service.ts',
    ],
  },
  {
    path: 'cli/weave.bundle.js',
    source: 'cli/main.ts',
    warmUp: ['--socket=/dev/null', 'status'],
    lazySources: [],
  },
];

/**
 * Replaces the code caches in the directory `dist` with ones for the Node binary `node`. A failure
 * is ignored, because it only makes the programs start more slowly.
 */
export function writeCodeCaches(node: string, dist: string): void {
  const script = resolvePackageFile(import.meta.url, 'dist/scripts/write-code-cache.js');
  for (const { path, warmUp } of CACHED_BUNDLES)
    spawnSync(node, [script, join(dist, path), ...warmUp], { env: {}, stdio: 'ignore' });
}
