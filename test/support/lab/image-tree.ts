/**
 * Builds the container image's file tree without a registry. Replays the COPY and `ln -s` steps of
 * the Dockerfile's last stage, and uses local binaries in place of Debian packages.
 */

import { execFileSync, spawnSync } from 'node:child_process';
import { copyFileSync, cpSync, existsSync, mkdirSync, readFileSync, symlinkSync } from 'node:fs';
import { basename, dirname, join, relative } from 'node:path';
import { copyRuntimeFiles } from '../../../deploy/package/build-node-programs.ts';
import '../bundles.ts';
import { projectRoot } from '../vectors.ts';

const DOCKERFILE = join(projectRoot, 'deploy/kubernetes/Dockerfile');
/** Binaries from the image's packages that the router and the policy controller run. */
const PROGRAMS = [
  ...['sh', 'env', 'ip', 'nft', '/usr/bin/test', 'sleep', 'chroot', 'cat', 'nsenter'],
  ...['dirname', 'readlink'],
];

export interface ImageTree {
  readonly root: string;
  /** The container's entry point command. */
  readonly entry: readonly string[];
}

/**
 * Builds the image tree in the empty directory `root`. Throws if the Dockerfile's entry point does
 * not use tini.
 */
export function buildImageTree(root: string): ImageTree {
  const text = readFileSync(DOCKERFILE, 'utf8').replaceAll(/\\\n/g, ' ');
  const stage = text.slice(text.lastIndexOf('\nFROM ') + 1);
  const copies = [...stage.matchAll(/^COPY --from=(\w+) (\S+) (\S+)$/gm)];
  for (const [, from, source = '', target = ''] of copies) {
    if (source === '/image') addImageFiles(root, target);
    else if (from === 'build') copyTree(source.replace(/^\/src\//, ''), join(root, target));
  }
  for (const [, source = '', target = ''] of stage.matchAll(/^COPY (\w\S+) (\S+)$/gm)) {
    copyTree(source, join(root, target));
  }
  for (const [, target = '', link = ''] of stage.matchAll(/ln -s (\S+) (\S+)/g)) {
    mkdirSync(join(root, dirname(link)), { recursive: true });
    symlinkSync(target, join(root, link));
  }
  for (const program of [process.execPath, ...PROGRAMS.map(pathOf)]) addProgram(root, program);
  for (const folder of ['proc', 'sys', 'dev', 'tmp', 'run', 'weavedb', 'host/etc']) {
    mkdirSync(join(root, folder), { recursive: true });
  }
  // Create Debian's /bin and /var/run symlinks. Container runtimes refer to network namespaces
  // through /var/run.
  symlinkSync('usr/bin', join(root, 'bin'));
  mkdirSync(join(root, 'var'), { recursive: true });
  symlinkSync('/run', join(root, 'var/run'));
  const match = /^ENTRYPOINT (\[.*\])$/m.exec(stage);
  const [init, separator, ...entry] = JSON.parse(match?.[1] ?? '[]') as string[];
  if (init !== 'tini' || separator !== '--' || entry.length === 0) {
    throw new Error(`${DOCKERFILE}: expected an ENTRYPOINT that runs tini`);
  }
  return { root, entry };
}

/** Stands in for deploy/package/assemble-container-image.ts, using the test machine's Node. */
function addImageFiles(root: string, target: string): void {
  const directory = join(root, target);
  mkdirSync(directory, { recursive: true });
  copyRuntimeFiles(projectRoot, directory, process.arch === 'arm64' ? 'arm64' : 'x64');
  symlinkSync(relative(target, '/usr/bin/node'), join(directory, 'node'));
}

function copyTree(source: string, target: string): void {
  cpSync(join(projectRoot, source), target, { recursive: true });
}

const pathOf = (program: string): string =>
  execFileSync('sh', ['-c', `command -v ${program}`], { encoding: 'utf8' }).trim();

export function addProgram(root: string, path: string): void {
  const target = join(root, 'usr/bin', path.split('/').at(-1) ?? '');
  mkdirSync(dirname(target), { recursive: true });
  copyFileSync(path, target);
  // Ignore the exit code, because ldd fails on static binaries such as busybox-static.
  const listing = spawnSync('ldd', [path], { encoding: 'utf8' }).stdout;
  // A position-independent Go binary has no libraries, but needs the loader, which ldd omits.
  const loader = /statically linked/.test(listing) ? spawnSync('ldd', ['/bin/sh']).stdout : '';
  for (const [library] of (listing + loader).matchAll(/\/\S+\.so\S*/g)) {
    // An image has no ld.so.conf, so a library from a directory such as /opt must be in /lib too.
    const isStandard = /^(\/usr)?\/lib/.test(library);
    for (const place of isStandard ? [library] : [library, join('/lib', basename(library))]) {
      if (existsSync(join(root, place))) continue;
      mkdirSync(join(root, dirname(place)), { recursive: true });
      copyFileSync(library, join(root, place));
    }
  }
}
