/** The files that the Debian package, the RPM package and `npm start` install. */
import {
  chmodSync,
  cpSync,
  lstatSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { dirname, join, relative } from 'node:path';
import { gzipSync } from 'node:zlib';
import { generateCompletionScript } from '../../cli/completion.ts';
import { PACKAGE_HOME } from '../../lib/api/io/service-unit.ts';
import { readPackageVersion } from '../../lib/core/io/package-file.ts';
import { type Architecture, NODE_PROGRAMS } from './executables.ts';
import {
  renderCniPluginManPage,
  renderConfigFileManPage,
  renderWeaveManPage,
  renderWeaverManPage,
} from './man-pages.ts';
import { SBOM_AND_LICENCE_FILES } from './sbom-and-licences.ts';

export const PACKAGE_NAME = 'weave-net';
export const MAINTAINER = 'Weave Net in TypeScript <weave-net@localhost>';
export const PACKAGE_SUMMARY = 'encrypted Ethernet overlay for hosts and containers';
export const PACKAGE_DESCRIPTION = `Weave Net connects containers, virtual machines and Linux hosts to one
encrypted Ethernet network. It needs no central server and no database.
This package contains the router, the weave command and the CNI plugin.`;
export const PACKAGE_DOC_DIR = `usr/share/doc/${PACKAGE_NAME}`;

export interface PackageTarget {
  readonly architecture: Architecture;
  readonly compressed: boolean;
}

export interface PackageMetadata {
  readonly version: string;
  readonly license: string;
}

/**
 * Configuration that tells network managers to ignore the overlay's interfaces. A network manager
 * that configures all interfaces would otherwise run DHCP on them and detach them from the bridge.
 * Source: systemd.network(5), NetworkManager.conf(5).
 */
const NOT_FOR_NETWORKD = `[Match]
Name=weave vethwe*

[Link]
Unmanaged=yes
`;
const NOT_FOR_NETWORK_MANAGER = `[device-weave-net]
match-device=interface-name:weave;interface-name:vethwe*
managed=0
`;

/** Replaces hyphens with tildes, so that dpkg and rpm sort a prerelease before its release. */
export const toPackageManagerVersion = (version: string): string => version.replaceAll('-', '~');

/** Compresses text with gzip at the highest level, as Debian Policy 12.1 requires. */
export const gzipText = (text: string): Buffer => gzipSync(text, { level: 9 });

/** Writes a file at `path` within the directory `tree`, creating parent directories as needed. */
export function writePackageFile(
  tree: string,
  path: string,
  content: string | Uint8Array,
  mode = 0o644,
): void {
  mkdirSync(dirname(join(tree, path)), { recursive: true });
  writeFileSync(join(tree, path), content, { mode });
}

/** Sets all modes to 0755 or 0644, so that they do not depend on the umask of the build. */
export function normalizeFileModes(tree: string): void {
  for (const name of ['.', ...readdirSync(tree, { recursive: true, encoding: 'utf8' })]) {
    const stats = lstatSync(join(tree, name));
    if (!stats.isSymbolicLink()) chmodSync(join(tree, name), stats.mode & 0o100 ? 0o755 : 0o644);
  }
}

/**
 * Recreates the directory `tree` with the files that are common to the Debian and RPM packages.
 * @param programs The directory that contains the executables.
 */
export function populatePackageTree(
  root: string,
  programs: string,
  tree: string,
  zshCompletionsDir: string,
): PackageMetadata {
  const { license } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'));
  rmSync(tree, { recursive: true, force: true });
  cpSync(programs, join(tree, PACKAGE_HOME), { recursive: true });
  writeSystemFiles(root, tree, zshCompletionsDir);
  for (const file of SBOM_AND_LICENCE_FILES) {
    renameSync(join(tree, PACKAGE_HOME, file), join(tree, PACKAGE_DOC_DIR, file));
  }
  return { version: toPackageManagerVersion(readPackageVersion(import.meta.url)), license };
}

/** Adds the files outside PACKAGE_HOME to `tree`, such as the units and the man pages. */
export function writeSystemFiles(root: string, tree: string, zshCompletionsDir: string): void {
  const version = readPackageVersion(import.meta.url);
  const write = (path: string, content: string | Uint8Array): void =>
    writePackageFile(tree, path, content);
  mkdirSync(join(tree, 'usr/bin'), { recursive: true });
  for (const { name } of NODE_PROGRAMS) {
    symlinkSync(`../lib/${PACKAGE_NAME}/${name}`, join(tree, 'usr/bin', name));
  }
  for (const unit of ['weave.service', 'weave-exit-block.service'])
    write(`usr/lib/systemd/system/${unit}`, readFileSync(join(root, 'deploy', unit)));
  const relayDropIn = readFileSync(join(root, 'deploy/unprivileged-relay.conf'));
  write(`usr/share/${PACKAGE_NAME}/unprivileged-relay.conf`, relayDropIn);
  write('usr/lib/systemd/network/10-weave-net.network', NOT_FOR_NETWORKD);
  write('usr/lib/NetworkManager/conf.d/10-weave-net.conf', NOT_FOR_NETWORK_MANAGER);
  write('usr/share/man/man8/weave.8.gz', gzipText(renderWeaveManPage(version)));
  write('usr/share/man/man8/weaver.8.gz', gzipText(renderWeaverManPage(version)));
  write('usr/share/man/man8/weave-net.8.gz', gzipText(renderCniPluginManPage(version)));
  write('usr/share/man/man5/weave.yaml.5.gz', gzipText(renderConfigFileManPage(version)));
  write('usr/share/bash-completion/completions/weave', generateCompletionScript('bash'));
  write(`${zshCompletionsDir}/_weave`, generateCompletionScript('zsh'));
  write('usr/share/fish/vendor_completions.d/weave.fish', generateCompletionScript('fish'));
  for (const file of ['alerts.yaml', 'dashboard.json']) {
    const source = join(root, 'deploy/kubernetes/chart/monitoring', file);
    write(`usr/share/${PACKAGE_NAME}/${file}`, readFileSync(source));
  }
  const texts = ['README.md', 'CHANGELOG.md'].map((name) => join(root, name));
  for (const path of [...texts, ...listDocumentPaths(root)]) {
    write(join(PACKAGE_DOC_DIR, relative(root, path)), readFileSync(path));
  }
}

/** Lists the user documentation, which the packages install. */
function listDocumentPaths(root: string): string[] {
  return ['docs', 'examples', 'spec'].flatMap((folder) =>
    readdirSync(join(root, folder), { encoding: 'utf8', recursive: true })
      .filter((name) => name.endsWith('.md') && !/^(weave-net-2|development)\//.test(name))
      .sort()
      .map((name) => join(root, folder, name)),
  );
}
