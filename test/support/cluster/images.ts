/**
 * Container images without a registry: archives in the format of `docker save`, with one layer out of
 * a file tree. The product's is built as its Dockerfile says, the others out of busybox.
 */
import { createHash } from 'node:crypto';
import {
  chmodSync,
  copyFileSync,
  mkdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { addProgram, buildImageTree } from '../lab/image-tree.js';
import { runSync } from '../shell.js';
import { NEW_KEY } from './certificates.js';
import { findProgram, type Programs, REFERENCE_PLUGINS } from './programs.js';

const distRoot = join(dirname(fileURLToPath(import.meta.url)), '../../..');

export const PAUSE_IMAGE = 'lab.test/pause:1';
export const BUSYBOX_IMAGE = 'lab.test/busybox:1';
/** What the manifests name, as a container runtime completes it. */
export const PRODUCT_IMAGE = `docker.io/library/weave-net:${
  (JSON.parse(readFileSync(join(distRoot, '../package.json'), 'utf8')) as { version: string })
    .version
}`;

/** An image with one program and its libraries. @returns path of the archive. */
export function buildProgramImage(
  folder: string,
  program: string,
  names: readonly string[],
): string {
  const root = join(folder, basename(program));
  addProgram(root, program);
  return pack(root, { Cmd: [`/usr/bin/${basename(program)}`] }, names);
}

/** What Kubernetes' tests run in pods beside agnhost, each with the Debian package that has it. */
const TEST_TOOLS = {
  busybox: 'busybox',
  // The shell of busybox prefers the commands of busybox to all others.
  dash: 'dash',
  curl: 'curl',
  dig: 'bind9-dnsutils',
  getent: 'libc-bin',
  'nc.openbsd': 'netcat-openbsd',
} as const;
/** What the other two do, agnhost can do, too, if it has the GNU C library. */
const TEST_IMAGES = /^\S+\/(agnhost|glibc-dns-testing|pause):\S+$/gm;

/** @returns what is missing to build the image for Kubernetes' tests of networks. */
export const missingTestTools = (): string[] =>
  Object.entries({ 'e2e.test': '', agnhost: '', ...TEST_TOOLS }).flatMap(([name, source]) =>
    findProgram(name) === null ? [source === '' ? name : `${name} (Debian: ${source})`] : [],
  );

/**
 * The image of Kubernetes' tests of networks, out of programs of this machine, none of which
 * `missingTestTools` has named. @returns path of the archive.
 */
export function buildTestImage(folder: string): string {
  const root = join(folder, 'agnhost');
  const path = (name: string): string => findProgram(name) ?? name;
  addBusybox(root, path('busybox'));
  for (const name of Object.keys(TEST_TOOLS)) if (name !== 'busybox') addProgram(root, path(name));
  for (const [name, program] of Object.entries({ sh: 'dash', nc: 'nc.openbsd' })) {
    rmSync(join(root, 'bin', name));
    symlinkSync(`/usr/bin/${program}`, join(root, 'bin', name));
  }
  writeFileSync(join(root, 'etc/nsswitch.conf'), 'hosts: files dns\n');
  addProgram(root, path('agnhost'));
  for (const name of ['agnhost', 'agnhost-2']) symlinkSync('/usr/bin/agnhost', join(root, name));
  // With these it answers by TLS.
  const files = ['-keyout', join(root, 'localhost.key'), '-out', join(root, 'localhost.crt')];
  runSync(['openssl', 'req', '-x509', ...NEW_KEY, '-subj', '/CN=localhost', ...files]);
  // Some tests want an earlier version. It does the same.
  const names = runSync([path('e2e.test'), '--list-images']).match(TEST_IMAGES) ?? [];
  const config = { Entrypoint: ['/agnhost'], Cmd: ['pause'], Env: ['PATH=/bin:/usr/bin'] };
  return pack(root, config, names);
}

/** @returns paths of the archives. */
export function buildImages(folder: string, programs: Programs): string[] {
  mkdirSync(folder);
  return [buildBusybox(folder, programs), buildProduct(folder, programs)];
}

function buildBusybox(folder: string, programs: Programs): string {
  const root = join(folder, 'busybox');
  addBusybox(root, programs.busybox);
  // The container that holds a pod's namespaces is ended by a signal that nobody can ignore.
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
  // Bun's executable is tested by e2e/router/package; nodes of the lab have this machine's files.
  const plugin = join(root, 'usr/local/lib/weave-net/weave-net');
  mkdirSync(dirname(plugin), { recursive: true });
  const script = join(distRoot, 'cni/plugin/weave-net.js');
  writeFileSync(plugin, `#!/bin/sh\nexec ${process.execPath} ${script} "$@"\n`);
  chmodSync(plugin, 0o755);
  const reference = join(dirname(plugin), 'reference');
  mkdirSync(reference);
  for (const name of REFERENCE_PLUGINS) copyFileSync(programs[name], join(reference, name));
  const path = '/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin';
  return pack(root, { Entrypoint: entry, Env: [`PATH=${path}`] }, [PRODUCT_IMAGE]);
}

/** Replaces the tree by an archive of it. */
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
