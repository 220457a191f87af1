/**
 * Builds the RPM package `weave-net` with `rpmbuild`, from the same file tree as the Debian
 * package.
 * Source: the rpm documentation on spec files and scriptlets. A scriptlet's first argument is the
 * number of versions that will remain installed.
 */
import { execFileSync } from 'node:child_process';
import {
  copyFileSync,
  type Dirent,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { basename, join } from 'node:path';
import { listRequiredSharedLibraries } from './elf-files.ts';
import type { Architecture } from './executables.ts';
import { LEAVE_NETWORK_SCRIPT, POST_INSTALL_SCRIPT } from './maintainer-scripts.ts';
import {
  MAINTAINER,
  normalizeFileModes,
  PACKAGE_DESCRIPTION,
  PACKAGE_DOC_DIR,
  PACKAGE_NAME,
  PACKAGE_SUMMARY,
  type PackageMetadata,
  type PackageTarget,
  populatePackageTree,
  writePackageFile,
} from './package-contents.ts';

const RPM_ARCHITECTURES: Readonly<Record<Architecture, string>> = {
  x64: 'x86_64',
  arm64: 'aarch64',
};
const ZSH_COMPLETIONS_DIR = 'usr/share/zsh/site-functions';

/**
 * Returns the entries of the `%files` section. Directories shared with other packages are excluded.
 */
function filesSection(tree: string): string[] {
  const entries = readdirSync(tree, { recursive: true, withFileTypes: true });
  const toPath = ({ parentPath, name }: Dirent): string =>
    `${parentPath.slice(tree.length)}/${name}`;
  const files = entries
    .filter((entry) => !entry.isDirectory())
    .map(toPath)
    .filter((path) => !path.startsWith(`/usr/lib/${PACKAGE_NAME}/`));
  const ownedDirectories = [
    `/usr/share/${PACKAGE_NAME}`,
    `/${PACKAGE_DOC_DIR}`,
    ...entries
      .filter((entry) => entry.isDirectory())
      .map(toPath)
      .filter((path) => path.startsWith(`/${PACKAGE_DOC_DIR}/`)),
  ];
  return [
    ...ownedDirectories.map((path) => `%dir "${path}"`),
    ...[`/usr/lib/${PACKAGE_NAME}`, ...files].map((path) => `"${path}"`),
  ];
}

/**
 * Lists the required shared libraries in RPM's notation. rpmbuild's automatic dependency generator
 * is not used, because it would also list the libraries of optional addons.
 */
function libraryRequirements(tree: string): string[] {
  return [...listRequiredSharedLibraries(tree)]
    .flatMap(([soname, versions]) => ['', ...versions].map((name) => `${soname}(${name})(64bit)`))
    .sort();
}

function renderSpec({ version, license }: PackageMetadata, tree: string): string {
  return `Name: ${PACKAGE_NAME}
Version: ${version}
Release: 1
Summary: ${PACKAGE_SUMMARY}
License: ${license}
Packager: ${MAINTAINER}
Requires: ${['iproute', 'nftables', ...libraryRequirements(tree)].join(', ')}
AutoReqProv: no

%description
${PACKAGE_DESCRIPTION}

%post
${POST_INSTALL_SCRIPT}
%preun
if [ "$1" = 0 ]; then
${LEAVE_NETWORK_SCRIPT}fi

%postun
if [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi

%files
%defattr(-,root,root)
${filesSection(tree).join('\n')}
`;
}

/** Builds the RPM package in `out`, and returns its path. */
export function buildRpmPackage(
  root: string,
  programs: string,
  out: string,
  { architecture, compressed }: PackageTarget,
): string {
  const work = join(out, `rpm-${architecture}`);
  const tree = join(work, 'tree');
  const metadata = populatePackageTree(root, programs, tree, ZSH_COMPLETIONS_DIR);
  writePackageFile(tree, `${PACKAGE_DOC_DIR}/copyright`, readFileSync(join(root, 'LICENSE')));
  normalizeFileModes(tree);
  const spec = join(work, `${PACKAGE_NAME}.spec`);
  writeFileSync(spec, renderSpec(metadata, tree));
  const settings = {
    _topdir: join(work, 'build'),
    _rpmdir: join(work, 'made'),
    _build_id_links: 'none',
    // Skip post-processing, because the binaries are already stripped and may be for another
    // architecture.
    __os_install_post: '%{nil}',
    _binary_payload: compressed ? 'w3.zstdio' : 'w.ufdio',
  };
  const defines = Object.entries(settings).flatMap(([name, value]) => ['-D', `${name} ${value}`]);
  const target = ['--target', `${RPM_ARCHITECTURES[architecture]}-linux`, '--buildroot', tree];
  execFileSync('rpmbuild', ['-bb', ...target, ...defines, spec], { stdio: 'pipe' });
  const made = readdirSync(join(work, 'made'), { recursive: true, encoding: 'utf8' });
  const name = made.find((path) => path.endsWith('.rpm')) as string;
  const file = join(out, basename(name));
  copyFileSync(join(work, 'made', name), file);
  rmSync(work, { recursive: true });
  return file;
}
