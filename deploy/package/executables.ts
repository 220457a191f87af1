/** The programs that `npm run package` builds. Paths are relative to `dist/`. */

export type Architecture = 'x64' | 'arm64';

/**
 * Short-lived programs that are executed for every CNI call. They are built with Bun, which starts
 * faster than Node.
 */
export const PROGRAMS_COMPILED_WITH_BUN: readonly {
  readonly name: string;
  readonly entry: string;
}[] = [{ name: 'weave-net', entry: 'cni/plugin/weave-net-bun.js' }];

/**
 * The Node version that is bundled in the packages. The `engines` field of package.json lists all
 * supported versions.
 */
export const NODE_VERSION = '24.24.0';

/** Programs that run on the bundled Node. */
export const NODE_PROGRAMS: readonly { readonly name: string; readonly entry: string }[] = [
  { name: 'weaver', entry: 'router/main.js' },
  { name: 'weave', entry: 'cli/weave.js' },
  // `weave setup` installs this CNI plugin on hosts without Kubernetes.
  { name: 'weave-net', entry: 'cni/plugin/weave-net.js' },
];

const BUN_VERSION = '1.4.5';

/**
 * The npm packages that contain Bun, by architecture. Only the `bun` executable is taken from each
 * package.
 */
export const BUN_PACKAGES: Readonly<Record<Architecture, string>> = {
  // The baseline build also runs on CPUs without AVX2.
  x64: `@oven/bun-linux-x64-baseline@${BUN_VERSION}`,
  arm64: `@oven/bun-linux-aarch64@${BUN_VERSION}`,
};
