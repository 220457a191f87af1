/**
 * Runs the router as the packages do. The bundle in `dist/` is the one that is packaged, and it sets
 * its own V8 flags, so only the Node binary has to be replaced.
 */
import { join } from 'node:path';
import { NODE_VERSION } from '../deploy/package/executables.js';
import { fetchPackage } from '../deploy/package/npm-package.js';
import { ownRouter, type RouterKind } from '../test/support/lab/host.js';

/** The download cache, which `npm run package` also uses. */
const RUNTIME_CACHE = join(import.meta.dirname, '../../dist-packages/runtimes');

/**
 * Returns the path of the Node binary that the packages contain, and downloads it on first use.
 * @throws {Error} If the binary is not cached and the npm registry is unreachable.
 */
export function fetchShippedNode(): string {
  if (process.versions.node === NODE_VERSION) return process.execPath;
  const name = `node-linux-${process.arch}@${NODE_VERSION}`;
  return join(fetchPackage(name, RUNTIME_CACHE), 'bin/node');
}

/**
 * Launches the router on the packages' Node, whichever Node runs the benchmark. Pass it to the
 * `Host` constructor.
 */
export const shippedRouter: RouterKind = {
  argv: (host, options) =>
    ownRouter
      .argv(host, options)
      .map((word) => (word === process.execPath ? fetchShippedNode() : word)),
  env: ownRouter.env,
};
