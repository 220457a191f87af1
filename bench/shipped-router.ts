/**
 * Runs the router with the same code and Node.js version as the release packages. The bundle in
 * `dist/` is already identical to the packaged bundle and sets its own V8 flags, so only the
 * Node.js binary has to be substituted.
 */
import { join } from 'node:path';
import { type Architecture, NODE_RUNTIME } from '../deploy/package/executables.ts';
import { fetchNode } from '../deploy/package/fetch-npm-package.ts';
import { ownRouter, type RouterKind } from '../test/support/lab/host.ts';

/** The download cache, which `npm run package` also uses. */
const RUNTIME_CACHE = join(import.meta.dirname, '../dist-packages/runtimes');

/**
 * Returns the path of the Node binary that the packages contain, and downloads it on first use.
 * @throws {Error} If the binary is not cached and the npm registry is unreachable.
 */
export function fetchShippedNode(): string {
  if (process.versions.node === NODE_RUNTIME.version) return process.execPath;
  return join(fetchNode(process.arch as Architecture, RUNTIME_CACHE), 'bin/node');
}

/**
 * Launches the router with the Node.js binary from the release packages, regardless of which
 * version is running the benchmark. Pass this object to the `Host` constructor.
 */
export const shippedRouter: RouterKind = {
  argv: (host, options) =>
    ownRouter
      .argv(host, options)
      .map((word) => (word === process.execPath ? fetchShippedNode() : word)),
  env: ownRouter.env,
};
