/**
 * Locates the binaries for a test cluster. Kubernetes is not packaged by Debian, so it is taken
 * from KUBERNETES_BIN or installed from conda-forge. Other tools may also be in PATH.
 */

import { accessSync, constants } from 'node:fs';
import { join, resolve } from 'node:path';
import type { TestContext } from 'node:test';
import { assertDeclared } from '../../runner/declarations.js';
import { installFromCondaForge } from '../conda-forge.js';
import { requireRealRoot } from '../requirements.js';

/**
 * Kubernetes version to install from conda-forge. Override it with, for example,
 * `KUBERNETES_VERSION=1.33.4 npm test -- cluster`.
 */
const VERSION = process.env['KUBERNETES_VERSION'] ?? '1.34';
const KUBERNETES_PACKAGES = [
  ...['etcd', 'coredns', 'kubernetes-helm'],
  ...['server', 'node', 'client'].map((part) => `kubernetes-${part}=${VERSION}`),
];

const PLUGIN_FOLDER = '/usr/lib/cni';
const PLUGINS = ['portmap', 'loopback', 'bridge', 'host-local'] as const;
const KUBERNETES = [
  ...(['kube-apiserver', 'kube-controller-manager', 'kube-scheduler'] as const),
  ...(['kubelet', 'kube-proxy', 'kubectl', 'etcd'] as const),
];
const OTHERS = [
  ...(['containerd', 'containerd-shim-runc-v2', 'ctr', 'runc'] as const),
  ...(['busybox', 'openssl', 'ip', 'nft', 'ping', 'iptables'] as const),
];

/** Upstream CNI plugins that every pod network needs. */
export const REFERENCE_PLUGINS = ['portmap', 'loopback'] as const;

type ProgramName = (typeof KUBERNETES | typeof PLUGINS | typeof OTHERS)[number];
export type Programs = Readonly<Record<ProgramName, string>>;

let own: readonly string[] | null = null;

/**
 * Returns the directory of the Kubernetes binaries, installing them on first use. Returns an empty
 * list if they are unavailable.
 */
function ownFolder(): readonly string[] {
  const named = process.env['KUBERNETES_BIN'] ?? '';
  own ??=
    named === ''
      ? installFromCondaForge(`kubernetes-${VERSION}`, KUBERNETES_PACKAGES)
      : [resolve(named)];
  return own;
}

/**
 * Returns the path of conda-forge's Prometheus, installing it on first use, or null if it is
 * unavailable. Debian's build cannot be used, because it lacks Kubernetes service discovery.
 */
export function findPrometheusWithDiscovery(): string | null {
  const [folder] = installFromCondaForge('prometheus', ['prometheus']);
  return folder === undefined ? null : join(folder, 'prometheus');
}

/** Returns the PATH for all processes in the cluster. */
export const searchPath = (): string =>
  [...ownFolder(), process.env['PATH'] ?? '', '/usr/sbin', '/sbin'].join(':');

/** Returns the path of a binary, or null if it is not installed. */
export function findProgram(name: string): string | null {
  assertDeclared('kubernetes');
  // Don't search PATH for CNI plugins, because iproute2 also has a `bridge` binary.
  const isPlugin = PLUGINS.some((plugin) => plugin === name);
  const folders = isPlugin ? [...ownFolder(), PLUGIN_FOLDER] : searchPath().split(':');
  for (const folder of folders) {
    const path = join(folder, name);
    try {
      accessSync(path, constants.X_OK);
      return path;
    } catch {
      // Try the next directory.
    }
  }
  return null;
}

/**
 * Returns the paths of all required binaries. Skips the test and returns null if any are missing.
 */
export function requirePrograms(t: Pick<TestContext, 'skip'>): Programs | null {
  if (!requireRealRoot(t)) return null;
  const found = [...KUBERNETES, ...PLUGINS, ...OTHERS].map(
    (name) => [name, findProgram(name)] as const,
  );
  const missing = found.flatMap(([name, path]) => (path === null ? [name] : []));
  if (missing.length === 0) return Object.fromEntries(found) as Programs;
  const needs = missing.map((name) =>
    KUBERNETES.some((program) => program === name)
      ? 'Kubernetes: put micromamba in PATH, which installs it, or name a folder in KUBERNETES_BIN'
      : name,
  );
  t.skip(`needs ${[...new Set(needs)].join(', ')}`);
  return null;
}
