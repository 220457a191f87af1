/**
 * Locates the binaries for a test cluster. Kubernetes is taken from KUBERNETES_BIN or installed
 * from conda-forge. containerd and the CNI plugins are built from their Go modules.
 */

import { accessSync, constants, readFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import type { TestContext } from 'node:test';
import { assertDeclared } from '../../runner/declarations.ts';
import { reportEvidence } from '../../runner/preload-protocol.ts';
import { buildInGoModule, installFromCondaForge, installFromGoModule } from '../conda-forge.ts';
import { requireRealRoot } from '../requirements.ts';
import { runSync } from '../shell.ts';
import { projectRoot } from '../vectors.ts';

/**
 * Kubernetes version to install from conda-forge. Override it with, for example,
 * `KUBERNETES_VERSION=1.35 npm test -- cluster`.
 */
const VERSION = process.env['KUBERNETES_VERSION'] ?? '1.34';
const KUBERNETES_PACKAGES = [
  ...['etcd', 'coredns', 'kubernetes-helm', 'runc=1.4'],
  ...['server', 'node', 'client'].map((part) => `kubernetes-${part}=${VERSION}`),
];

const CONTAINERD_VERSION = 'v2.2.10';

const KUBERNETES = [
  ...(['kubeadm', 'kube-apiserver', 'kube-controller-manager', 'kube-scheduler'] as const),
  ...(['kubelet', 'kube-proxy', 'kubectl', 'etcd', 'runc'] as const),
];
const CONTAINERD = ['containerd', 'containerd-shim-runc-v2', 'ctr'] as const;
/** Maps each CNI plugin to its directory in the plugins' repository. */
const PLUGINS = { portmap: 'meta', loopback: 'main', bridge: 'main', 'host-local': 'ipam' };
const OTHERS = ['busybox', 'openssl', 'ip', 'nft', 'ping', 'iptables'] as const;

/** Upstream CNI plugins that every pod network needs. */
export const REFERENCE_PLUGINS = ['portmap', 'loopback'] as const;

type ProgramName =
  (typeof KUBERNETES | typeof CONTAINERD | typeof OTHERS)[number] | keyof typeof PLUGINS;
export type Programs = Readonly<Record<ProgramName, string>>;

export const POLICY_API_VERSION = 'v0.3.1';

/** Directories that `buildExtras` has built. */
const extras: string[] = [];
let own: readonly string[] | null = null;
/** Directories of containerd and the CNI plugins, which only `requirePrograms` builds. */
let built: readonly string[] = [];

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

/** Builds containerd, and the version of the CNI plugins that the Dockerfile ships. */
function buildRuntime(): string[] {
  const dockerfile = readFileSync(join(projectRoot, 'deploy/kubernetes/Dockerfile'), 'utf8');
  const [, root, version] = /(\S+)\/meta\/portmap@(\S+)/.exec(dockerfile) ?? [];
  const plugins = Object.entries(PLUGINS).map(
    ([name, kind]) => `${root}/${kind}/${name}@${version}`,
  );
  return [...buildContainerd(), ...installFromGoModule('cni-plugins', plugins)];
}

/** Returns a list with the directory of containerd, or an empty list if it cannot be built. */
export function buildContainerd(): string[] {
  const containerd = CONTAINERD.map(
    (name) => `github.com/containerd/containerd/v2/cmd/${name}@${CONTAINERD_VERSION}`,
  );
  return installFromGoModule('containerd', ['-tags=no_devmapper,no_tracing,no_zfs', ...containerd]);
}

/**
 * Returns the path of conda-forge's Prometheus, installing it on first use, or null if it is
 * unavailable. Debian's build cannot be used, because it lacks Kubernetes service discovery.
 */
export function findPrometheusWithDiscovery(): string | null {
  const [folder] = installFromCondaForge('prometheus', ['prometheus']);
  return folder === undefined ? null : join(folder, 'prometheus');
}

/** Returns the version of the installed Kubernetes, such as `v1.34.3`. */
const kubernetesVersion = (): string =>
  /v\d+\.\d+\.\d+/.exec(runSync([findProgram('kubelet') ?? 'kubelet', '--version']))?.[0] ?? '';

/** Other projects' programs that only some tests need. Each entry builds one directory of them. */
const EXTRAS = {
  'e2e.test': () =>
    buildInGoModule(
      'kubernetes-tests',
      `k8s.io/kubernetes@${kubernetesVersion()}`,
      'go test -vet=off -c -o $out/e2e.test ./test/e2e; go build -o $out ./test/images/agnhost github.com/onsi/ginkgo/v2/ginkgo',
    ),
  'regression-issue-74839': () =>
    buildInGoModule(
      'kubernetes-conntrack-test',
      `k8s.io/kubernetes@${kubernetesVersion()}`,
      'go build -o $out ./test/images/regression-issue-74839',
    ),
  'conformance.test': () =>
    buildInGoModule(
      'network-policy-api',
      `sigs.k8s.io/network-policy-api@${POLICY_API_VERSION}`,
      'go test -vet=off -c -o $out/conformance.test ./conformance; cp config/crd/standard/policy* $out',
    ),
  'metrics-server': () =>
    buildInGoModule(
      'metrics-server',
      'sigs.k8s.io/metrics-server@v0.8.1',
      'go build -o $out ./cmd/metrics-server; cp -R manifests/base $out/manifests',
    ),
  multus: () =>
    buildInGoModule(
      'multus',
      'gopkg.in/k8snetworkplumbingwg/multus-cni.v4@v4.2.3',
      'go build -o $out ./cmd/multus',
    ),
  flanneld: () =>
    buildInGoModule(
      'flannel',
      'github.com/flannel-io/flannel@v0.28.4',
      // Leave out two back ends: one needs an SDK that some Go proxies lack, and one needs cgo.
      'sed -i -e /tencentvpc/d -e /backend.udp/d main.go; go build -o $out/flanneld',
    ),
  // This is the last version of the reference plugins that includes Flannel's.
  flannel: () =>
    installFromGoModule('flannel-plugin', [
      'github.com/containernetworking/plugins/plugins/meta/flannel@v0.9.1',
    ]),
};

/** Builds these programs and those beside them, so that `findProgram` finds them, if Go can. */
export function buildExtras(...names: readonly (keyof typeof EXTRAS)[]): void {
  for (const name of names) if (findProgram(name) === null) extras.push(...EXTRAS[name]());
}

/** Returns the PATH for all processes in the cluster. It has containerd, but no CNI plugins. */
export const searchPath = (): string =>
  [...ownFolder(), ...built.slice(0, 1), process.env['PATH'] ?? '', '/usr/sbin', '/sbin'].join(':');

/** Returns the path of a binary, or null if it is not installed. */
export function findProgram(name: string): string | null {
  assertDeclared('kubernetes');
  // The containerd in PATH may be too old, and iproute2 also has a `bridge` binary.
  const isBuilt = name in PLUGINS || CONTAINERD.some((program) => program === name);
  const folders = isBuilt ? [...ownFolder(), ...built] : [...extras, ...searchPath().split(':')];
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
  if (built.length === 0 && ownFolder().length > 0) built = buildRuntime();
  const groups = {
    'Kubernetes: put micromamba in PATH, which installs it, or name a folder in KUBERNETES_BIN':
      KUBERNETES,
    'Go in PATH, to build containerd and the CNI plugins': [...CONTAINERD, ...Object.keys(PLUGINS)],
    ...Object.fromEntries(OTHERS.map((name) => [name, [name]])),
  };
  const needs = Object.entries(groups).flatMap(([need, names]) =>
    names.some((name) => findProgram(name) === null) ? [need] : [],
  );
  if (needs.length === 0) {
    const names = Object.values(groups).flat();
    reportEvidence(`Kubernetes ${kubernetesVersion()}, with containerd ${CONTAINERD_VERSION}`);
    return Object.fromEntries(names.map((name) => [name, findProgram(name)])) as Programs;
  }
  t.skip(`needs ${needs.join(', ')}`);
  return null;
}
