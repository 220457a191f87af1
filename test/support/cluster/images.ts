/**
 * Builds container images in `docker save` format, without a registry. The Weave Net
 * image follows the project's Dockerfile, and the other images are assembled from local binaries.
 */

import { createHash } from 'node:crypto';
import {
  copyFileSync,
  cpSync,
  mkdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { basename, join } from 'node:path';
import { debianMirror } from '../conda-forge.ts';
import { addProgram, buildImageTree } from '../lab/image-tree.ts';
import { inOuterNetwork } from '../outer-network.ts';
import { runOk, runSync } from '../shell.ts';
import { TOOL_CACHE } from '../tool-cache.ts';
import { projectRoot } from '../vectors.ts';
import { findProgram, type Programs, REFERENCE_PLUGINS } from './programs.ts';

export const PAUSE_IMAGE = 'lab.test/pause:1';
export const BUSYBOX_IMAGE = 'lab.test/busybox:1';
export const KUBE_PROXY_IMAGE = 'lab.test/kube-proxy:1';
/** Fully qualified name of the image that the manifests refer to. */
const PRODUCT_IMAGE = `docker.io/library/weave-net:${
  (JSON.parse(readFileSync(join(projectRoot, 'package.json'), 'utf8')) as { version: string })
    .version
}`;

/** Builds an image containing one binary and its libraries, and returns the archive path. */
export function buildProgramImage(
  folder: string,
  program: string,
  names: readonly string[],
): string {
  const root = join(folder, basename(program));
  addProgram(root, program);
  return pack(root, { Entrypoint: [`/usr/bin/${basename(program)}`] }, names);
}

/**
 * Tools that the Kubernetes e2e tests run in pods besides agnhost, mapped to their Debian packages.
 */
const TEST_TOOLS = {
  busybox: 'busybox',
  // Use dash, because the busybox shell prefers its own applets to binaries in PATH.
  dash: 'dash',
  curl: 'curl',
  dig: 'bind9-dnsutils',
  getent: 'libc-bin',
  'nc.openbsd': 'netcat-openbsd',
  // The static busybox of Debian 12 crashes in `wget -T`.
  wget: 'wget',
} as const;
/**
 * Matches the images that the test image replaces. With glibc, agnhost can stand in for the
 * others. The name of the DNS test image depends on the Kubernetes version.
 */
const TEST_IMAGES = /^\S+\/(agnhost|busybox|glibc-dns-testing|jessie-dnsutils|nginx|pause):\S+$/gm;
/** A server that sends out-of-window TCP segments, which conntrack considers invalid. */
const CONNTRACK_SERVER = 'regression-issue-74839';

/**
 * Returns the tools that are required to build the Kubernetes e2e test image but are not installed.
 */
export const missingTestTools = (): string[] =>
  Object.entries({ 'e2e.test': '', agnhost: '', [CONNTRACK_SERVER]: '', ...TEST_TOOLS }).flatMap(
    ([name, source]) =>
      findProgram(name) === null ? [source === '' ? name : `${name} (Debian: ${source})`] : [],
  );

/**
 * Builds the images for the Kubernetes networking e2e tests from local binaries, and returns the
 * archive paths. Call `missingTestTools` first to check that the binaries are installed.
 */
export function buildTestImages(folder: string): string[] {
  const root = join(folder, 'agnhost');
  const path = (name: string): string => findProgram(name) ?? name;
  addBusybox(root, path('busybox'));
  for (const name of Object.keys(TEST_TOOLS)) if (name !== 'busybox') addProgram(root, path(name));
  for (const [name, program] of Object.entries({ sh: 'dash', nc: 'nc.openbsd', wget: 'wget' })) {
    rmSync(join(root, 'bin', name));
    symlinkSync(`/usr/bin/${program}`, join(root, 'bin', name));
  }
  writeFileSync(join(root, 'etc/nsswitch.conf'), 'hosts: files dns\n');
  writeFileSync(join(root, 'etc/wgetrc'), 'tries = 1\n');
  copyFileSync(path('coredns'), join(root, 'coredns'));
  addProgram(root, path('agnhost'));
  for (const name of ['agnhost', 'agnhost-2']) symlinkSync('/usr/bin/agnhost', join(root, name));
  // agnhost uses this key and certificate to serve TLS.
  const files = ['-keyout', join(root, 'localhost.key'), '-out', join(root, 'localhost.crt')];
  const newKey = ['-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:prime256v1', '-nodes'];
  runSync(['openssl', 'req', '-x509', ...newKey, '-subj', '/CN=localhost', ...files]);
  // Some tests ask for an older image version, so tag the same image with every listed version.
  const listed = runSync([path('e2e.test'), '--list-images']);
  const config = { Entrypoint: ['/agnhost'], Cmd: ['pause'], Env: ['PATH=/bin:/usr/bin'] };
  const conntrackNames = listed.match(new RegExp(`^\\S+/${CONNTRACK_SERVER}:\\S+$`, 'gm')) ?? [];
  return [
    pack(root, config, listed.match(TEST_IMAGES) ?? []),
    buildProgramImage(folder, path(CONNTRACK_SERVER), conntrackNames),
  ];
}

/**
 * Builds the image for the network-policy-api conformance tests, and returns the archive path.
 * @param hasSctp Whether the kernel supports SCTP sockets.
 */
export function buildPolicyConformanceImage(
  folder: string,
  agnhost: string,
  hasSctp: boolean,
): string {
  const root = join(folder, 'agnhost');
  addBusybox(root, findProgram('busybox') ?? 'busybox');
  addProgram(root, agnhost);
  symlinkSync('/usr/bin/agnhost', join(root, 'agnhost'));
  // The suite starts its servers with `bash -c`. Without SCTP sockets, the SCTP servers would crash
  // and no pod would become ready, so they are replaced with idle processes.
  const idle = hasSctp ? '' : '[ "$2" = "/agnhost porter" ] && exec sleep 1000000\n';
  writeFileSync(join(root, 'bin/bash'), `#!/bin/sh\n${idle}exec sh "$@"\n`, { mode: 0o755 });
  const config = { Entrypoint: ['/agnhost'], Cmd: ['pause'], Env: ['PATH=/bin:/usr/bin'] };
  return pack(root, config, ['registry.k8s.io/e2e-test-images/agnhost:2.45']);
}

/** Runs the Dockerfile with buildah, which takes minutes, and returns the archive path. */
export async function buildDockerfile(folder: string): Promise<string> {
  const archive = join(folder, 'dockerfile.tar');
  const script = join(projectRoot, 'test/support/cluster/build-image.sh');
  const [mirror] = debianMirror();
  if (mirror === undefined) throw new Error('building the image requires a Debian mirror');
  const argv = [script, join(TOOL_CACHE, 'buildah'), mirror, PRODUCT_IMAGE, archive];
  await runOk(inOuterNetwork(['unshare', '--mount', ...argv]), { timeoutMs: 20 * 60_000 });
  return archive;
}

/**
 * Builds the busybox, kube-proxy and Weave Net images, and returns the archive paths.
 * @param product The archive of a Weave Net image that has already been built.
 */
export function buildImages(folder: string, programs: Programs, product?: string): string[] {
  mkdirSync(folder);
  return [
    buildBusybox(folder, programs),
    buildKubeProxy(folder, programs),
    product ?? buildProduct(folder, programs),
  ];
}

function buildKubeProxy(folder: string, programs: Programs): string {
  const root = join(folder, 'kube-proxy');
  addBusybox(root, programs.busybox);
  addProgram(root, programs['kube-proxy']);
  const tools = ['iptables', 'ip6tables'].flatMap((name) => [
    name,
    `${name}-save`,
    `${name}-restore`,
  ]);
  for (const name of [...tools, 'nft']) addProgram(root, findProgram(name) ?? name);
  // iptables loads its extensions at run time, and they need libm.
  const libraries = `/usr/lib/${process.arch === 'arm64' ? 'aarch64' : 'x86_64'}-linux-gnu`;
  for (const path of [`${libraries}/xtables`, `${libraries}/libm.so.6`]) {
    cpSync(path, join(root, path), { recursive: true, dereference: true });
  }
  writeFileSync(join(root, 'etc/protocols'), 'tcp 6 TCP\nudp 17 UDP\nsctp 132 SCTP\n');
  return pack(root, { Env: ['PATH=/usr/bin:/bin'] }, [KUBE_PROXY_IMAGE]);
}

function buildBusybox(folder: string, programs: Programs): string {
  const root = join(folder, 'busybox');
  addBusybox(root, programs.busybox);
  // `sleep` is sufficient as the pause container, because the runtime stops it with SIGKILL.
  const config = { Cmd: ['/bin/sleep', '1000000'], Env: ['PATH=/bin:/usr/bin'] };
  return pack(root, config, [PAUSE_IMAGE, BUSYBOX_IMAGE]);
}

function addBusybox(root: string, busybox: string): void {
  for (const path of ['bin', 'tmp', 'etc', 'www']) mkdirSync(join(root, path), { recursive: true });
  addProgram(root, busybox);
  for (const name of runSync([busybox, '--list']).trim().split('\n')) {
    if (name !== 'busybox') symlinkSync('/usr/bin/busybox', join(root, 'bin', name));
  }
  writeFileSync(join(root, 'etc/passwd'), 'root:x:0:0::/root:/bin/sh\n');
  writeFileSync(join(root, 'etc/nsswitch.conf'), 'hosts: files\n');
}

function buildProduct(folder: string, programs: Programs): string {
  const { root, entry } = buildImageTree(join(folder, 'product'));
  const reference = join(root, 'usr/local/lib/weave-net/reference');
  mkdirSync(reference);
  for (const name of REFERENCE_PLUGINS) copyFileSync(programs[name], join(reference, name));
  const path = '/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin';
  return pack(root, { Entrypoint: entry, Env: [`PATH=${path}`] }, [PRODUCT_IMAGE]);
}

/** Packs a directory into an image archive, deletes the directory and returns the archive path. */
function pack(root: string, config: object, names: readonly string[]): string {
  const work = `${root}.image`;
  mkdirSync(work);
  const layer = join(work, 'layer.tar');
  runSync(['tar', '--numeric-owner', '--owner=0', '--group=0', '-C', root, '-cf', layer, '.']);
  const diff = runSync(['sha256sum', layer]).slice(0, 64);
  const image = JSON.stringify({
    architecture: process.arch === 'arm64' ? 'arm64' : 'amd64',
    os: 'linux',
    config,
    rootfs: { type: 'layers', diff_ids: [`sha256:${diff}`] },
  });
  const configName = `${createHash('sha256').update(image).digest('hex')}.json`;
  writeFileSync(join(work, configName), image);
  const manifest = [{ Config: configName, RepoTags: names, Layers: ['layer.tar'] }];
  writeFileSync(join(work, 'manifest.json'), JSON.stringify(manifest));
  const archive = `${root}.tar`;
  runSync(['tar', '-C', work, '-cf', archive, configName, 'manifest.json', 'layer.tar']);
  rmSync(work, { recursive: true });
  rmSync(root, { recursive: true });
  return archive;
}
