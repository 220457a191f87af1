/**
 * What the packages of distributions install, in the order of their documentation: programs, unit,
 * man pages, completions, texts. Both packages are made of this tree, so they can't differ.
 */
import {
  cpSync,
  mkdirSync,
  readFileSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { dirname, join, relative } from 'node:path';
import { gzipSync } from 'node:zlib';
import { COMMAND_GROUPS } from '../../cli/command-list.js';
import { completion } from '../../cli/completion.js';
import { documentPaths } from '../manual-tables.js';
import { type Architecture, NODE_PROGRAMS } from './executables.js';
import { INVENTORY_FILES } from './inventory.js';
import { settingsPage, weavePage, weaverPage } from './man-pages.js';
import { weaveCommand } from './weave-command.js';

export const PACKAGE_NAME = 'weave-net';
export const MAINTAINER = 'Weave Net in TypeScript <weave-net@localhost>';
const HOME = `usr/lib/${PACKAGE_NAME}`;
const DOCUMENTATION = `usr/share/doc/${PACKAGE_NAME}`;

export interface PackageTarget {
  readonly architecture: Architecture;
  readonly compressed: boolean;
}

/** Where distributions differ. */
export interface Layout {
  readonly units: string;
  readonly zshCompletions: string;
}

export interface PackageFacts {
  readonly version: string;
  readonly description: string;
  readonly license: string;
}

/**
 * Where a network manager is told to configure all interfaces, it asks for addresses on those of
 * the overlay, and takes them off their bridge. Source: systemd.network(5), NetworkManager.conf(5).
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

/** Fills an empty folder. @param programs folder with the executables. */
export function fillSystemTree(
  root: string,
  programs: string,
  tree: string,
  layout: Layout,
): PackageFacts {
  const facts = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8')) as PackageFacts;
  const { version } = facts;
  rmSync(tree, { recursive: true, force: true });
  const write = (path: string, content: string | Uint8Array): void => {
    mkdirSync(dirname(join(tree, path)), { recursive: true });
    writeFileSync(join(tree, path), content, { mode: 0o644 });
  };
  cpSync(programs, join(tree, HOME), { recursive: true });
  mkdirSync(join(tree, 'usr/bin'), { recursive: true });
  for (const { name } of NODE_PROGRAMS) {
    const command = join(tree, 'usr/bin', name);
    if (name === 'weave') writeFileSync(command, weaveCommand(`/${HOME}/weave`), { mode: 0o755 });
    else symlinkSync(`../lib/${PACKAGE_NAME}/${name}`, command);
  }
  const unit = readFileSync(join(root, 'deploy/weave.service'), 'utf8')
    .replace(/\/usr\/bin\/env node \S+\/main\.js/g, `/${HOME}/weaver`)
    .replace(/^Documentation=.*/m, 'Documentation=man:weaver(8) man:weave(8)');
  write(`${layout.units}/weave.service`, unit);
  write(`${dirname(layout.units)}/network/10-weave-net.network`, NOT_FOR_NETWORKD);
  write('usr/lib/NetworkManager/conf.d/10-weave-net.conf', NOT_FOR_NETWORK_MANAGER);
  write('usr/share/man/man8/weave.8.gz', gzipSync(weavePage(version)));
  write('usr/share/man/man8/weaver.8.gz', gzipSync(weaverPage(version)));
  write('usr/share/man/man5/weave.yaml.5.gz', gzipSync(settingsPage(version)));
  write('usr/share/bash-completion/completions/weave', completion('bash', COMMAND_GROUPS));
  write(`${layout.zshCompletions}/_weave`, completion('zsh', COMMAND_GROUPS));
  write('usr/share/fish/vendor_completions.d/weave.fish', completion('fish', COMMAND_GROUPS));
  for (const file of ['alerts.yaml', 'dashboard.json']) {
    write(`usr/share/${PACKAGE_NAME}/${file}`, readFileSync(join(root, 'deploy/prometheus', file)));
  }
  write(`${DOCUMENTATION}/copyright`, readFileSync(join(root, 'LICENSE')));
  const texts = ['README.md', 'CHANGELOG.md'].map((name) => join(root, name));
  for (const path of [...texts, ...documentPaths(root)]) {
    write(join(DOCUMENTATION, relative(root, path)), readFileSync(path));
  }
  for (const file of INVENTORY_FILES) {
    renameSync(join(tree, HOME, file), join(tree, DOCUMENTATION, file));
  }
  return facts;
}
