/**
 * The Debian package `weave-net`, made by `dpkg-deb`.
 * Source: deb(5), deb-control(5), Debian Policy 6 (maintainer scripts).
 */
import { execFileSync } from 'node:child_process';
import { lstatSync, mkdirSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Architecture } from './executables.js';
import { AFTER_INSTALLATION, AFTER_REMOVAL, BEFORE_REMOVAL } from './maintainer-scripts.js';
import {
  fillSystemTree,
  type Layout,
  MAINTAINER,
  PACKAGE_NAME,
  type PackageTarget,
} from './system-files.js';

const DEBIAN_ARCHITECTURES: Readonly<Record<Architecture, string>> = {
  x64: 'amd64',
  arm64: 'arm64',
};
const LAYOUT: Layout = {
  units: 'lib/systemd/system',
  zshCompletions: 'usr/share/zsh/vendor-completions',
};

function kibibytesOf(tree: string): number {
  const files = readdirSync(tree, { recursive: true, encoding: 'utf8' });
  const sizes = files.map((file) => Math.ceil(lstatSync(join(tree, file)).size / 1024));
  return sizes.reduce((sum, size) => sum + size, 0);
}

/**
 * @param programs folder with the executables. @param out folder for the package.
 * @returns its path.
 */
export function buildDebianPackage(
  root: string,
  programs: string,
  out: string,
  { architecture, compressed }: PackageTarget,
): string {
  const tree = join(out, `debian-${architecture}`);
  const { version, description } = fillSystemTree(root, programs, tree, LAYOUT);
  // A tilde sorts before everything, so that a release follows its previews.
  const debianVersion = version.replace('-', '~');
  const control = {
    Package: PACKAGE_NAME,
    Version: debianVersion,
    Architecture: DEBIAN_ARCHITECTURES[architecture],
    Maintainer: MAINTAINER,
    'Installed-Size': kibibytesOf(tree),
    Depends: 'bash, iproute2, nftables',
    Section: 'net',
    Priority: 'optional',
    Description: description,
  };
  const lines = Object.entries(control).map(([field, value]) => `${field}: ${value}\n`);
  const scripts = { postinst: AFTER_INSTALLATION, prerm: BEFORE_REMOVAL, postrm: AFTER_REMOVAL };
  mkdirSync(join(tree, 'DEBIAN'));
  writeFileSync(join(tree, 'DEBIAN/control'), lines.join(''));
  for (const [name, script] of Object.entries(scripts)) {
    const text = script.startsWith('#!') ? script : `#!/bin/sh\nset -e\n${script}`;
    writeFileSync(join(tree, 'DEBIAN', name), text, { mode: 0o755 });
  }
  const file = join(out, `${PACKAGE_NAME}_${debianVersion}_${control.Architecture}.deb`);
  const compression = compressed ? ['-Zxz', '-z1'] : ['-Znone'];
  execFileSync('dpkg-deb', ['--root-owner-group', ...compression, '--build', tree, file]);
  rmSync(tree, { recursive: true });
  return file;
}
