/**
 * Builds the Debian package `weave-net` with `dpkg-deb`.
 * Source: deb(5), deb-control(5), deb-changelog(5), Debian Policy 6 and 12.
 */
import { execFileSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import { lstatSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { listDebianLibraryDependencies } from './debian-dependencies.ts';
import { listRequiredSharedLibraries } from './elf-files.ts';
import type { Architecture } from './executables.ts';
import {
  POST_INSTALL_SCRIPT,
  POST_REMOVE_SCRIPT,
  PRE_REMOVE_SCRIPT,
} from './maintainer-scripts.ts';
import {
  gzipText,
  MAINTAINER,
  normalizeFileModes,
  PACKAGE_DESCRIPTION,
  PACKAGE_DOC_DIR,
  PACKAGE_NAME,
  PACKAGE_SUMMARY,
  type PackageTarget,
  populatePackageTree,
  writePackageFile,
} from './package-contents.ts';

const DEBIAN_ARCHITECTURES: Readonly<Record<Architecture, string>> = {
  x64: 'amd64',
  arm64: 'arm64',
};
const ZSH_COMPLETIONS_DIR = 'usr/share/zsh/vendor-completions';

const COPYRIGHT = `Weave Net in TypeScript

Copyright (C) 2026 the contributors to this project

Weave Net is licensed under the Apache License, Version 2.0. On Debian
systems, its full text is in /usr/share/common-licenses/Apache-2.0.

The package bundles Node.js and several libraries. Their copyright notices
and licences are in /${PACKAGE_DOC_DIR}/licenses.txt.
`;

function renderChangelog(version: string): string {
  const epoch = process.env['SOURCE_DATE_EPOCH'];
  const date = epoch === undefined ? new Date() : new Date(Number(epoch) * 1000);
  return `${PACKAGE_NAME} (${version}) stable; urgency=medium

  * CHANGELOG.md in this directory lists the changes.

 -- ${MAINTAINER}  ${date.toUTCString().replace('GMT', '+0000')}
`;
}

/** Returns the installed size, and the checksums that `dpkg --verify` reads. */
function measure(tree: string): { kibibytes: number; md5sums: string } {
  let kibibytes = 0;
  let md5sums = '';
  for (const file of readdirSync(tree, { recursive: true, encoding: 'utf8' }).sort()) {
    const path = join(tree, file);
    const stats = lstatSync(path);
    kibibytes += Math.ceil(stats.size / 1024);
    if (!stats.isFile()) continue;
    md5sums += `${createHash('md5').update(readFileSync(path)).digest('hex')}  ${file}\n`;
  }
  return { kibibytes, md5sums };
}

/**
 * Builds the Debian package in `out`, and returns its path.
 * @param programs The directory that contains the executables.
 */
export function buildDebianPackage(
  root: string,
  programs: string,
  out: string,
  { architecture, compressed }: PackageTarget,
): string {
  const tree = join(out, `debian-${architecture}`);
  const { version } = populatePackageTree(root, programs, tree, ZSH_COMPLETIONS_DIR);
  const overrides = readFileSync(join(root, 'deploy/package/lintian-overrides'));
  writePackageFile(tree, `usr/share/lintian/overrides/${PACKAGE_NAME}`, overrides);
  writePackageFile(tree, `${PACKAGE_DOC_DIR}/copyright`, COPYRIGHT);
  writePackageFile(tree, `${PACKAGE_DOC_DIR}/changelog.gz`, gzipText(renderChangelog(version)));
  const { kibibytes, md5sums } = measure(tree);
  const control = {
    Package: PACKAGE_NAME,
    Version: version,
    Architecture: DEBIAN_ARCHITECTURES[architecture],
    Maintainer: MAINTAINER,
    'Installed-Size': kibibytes,
    Depends: [
      ...listDebianLibraryDependencies(listRequiredSharedLibraries(programs)),
      'iproute2',
      'nftables',
    ].join(', '),
    Section: 'net',
    Priority: 'optional',
    Description: `${PACKAGE_SUMMARY}\n${PACKAGE_DESCRIPTION}`.replaceAll('\n', '\n '),
  };
  const lines = Object.entries(control).map(([field, value]) => `${field}: ${value}\n`);
  writePackageFile(tree, 'DEBIAN/control', lines.join(''));
  writePackageFile(tree, 'DEBIAN/md5sums', md5sums);
  const scripts = {
    postinst: POST_INSTALL_SCRIPT,
    prerm: PRE_REMOVE_SCRIPT,
    postrm: POST_REMOVE_SCRIPT,
  };
  for (const [name, script] of Object.entries(scripts)) {
    const text = script.startsWith('#!') ? script : `#!/bin/sh\nset -e\n${script}`;
    writePackageFile(tree, `DEBIAN/${name}`, text, 0o755);
  }
  normalizeFileModes(tree);
  const file = join(out, `${PACKAGE_NAME}_${version}_${control.Architecture}.deb`);
  const compression = compressed ? ['-Zxz', '-z1'] : ['-Znone'];
  execFileSync('dpkg-deb', ['--root-owner-group', ...compression, '--build', tree, file]);
  rmSync(tree, { recursive: true });
  return file;
}
