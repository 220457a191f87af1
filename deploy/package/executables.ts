/** The programs that `npm run package` builds. Paths are relative to `dist/`. */

export type Architecture = 'x64' | 'arm64';

/**
 * The Node version in the packages and the container image. The `engines` field of package.json
 * lists all supported versions.
 */
export const NODE_VERSION = '24.24.0';

/** Programs that run on the bundled Node. */
export const NODE_PROGRAMS: readonly { readonly name: string; readonly entry: string }[] = [
  { name: 'weaver', entry: 'router/main.js' },
  { name: 'weave', entry: 'cli/weave.js' },
  // `weave setup` installs this CNI plugin on hosts without Kubernetes.
  { name: 'weave-net', entry: 'cni/plugin/weave-net.cjs' },
];
