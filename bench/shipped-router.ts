/**
 * Runs the router with the same code and Node.js version as the release packages. The bundle in
 * `dist/` is already identical to the packaged bundle and sets its own V8 flags, so only the
 * Node.js binary has to be substituted.
 */
import { fetchShippedNode } from '../deploy/package/fetch-npm-package.ts';
import { ownRouter, type RouterKind } from '../test/support/lab/host.ts';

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
