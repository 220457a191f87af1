/**
 * All that Weave Net leaves on a host outside its own folders and its log. `weave reset`,
 * `weave doctor` and the uninstallation know it from this list alone. Each thing is recognised by
 * what other programs keep when they save, sort or restore it, never by a comment.
 * test/e2e/host/leftovers.test.ts disturbs all of it, and finds what is left without being listed.
 * Source: docs/reference/host-network.md 3.
 */
import { existsSync, readdirSync, readFileSync, readlinkSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import {
  CONFLIST_FILE,
  LIBRARY_FOLDER,
  OLD_CONFIG_FILE,
  PLUGIN_FILE_PREFIX,
  PLUGIN_NAMES,
  REFERENCE_PREFIX,
  SUSPENDED_FILE,
} from '../api/cni-conflist.js';
import {
  INTERFACE_PREFIX,
  isOwnUnit,
  NFT_TABLE,
  NPC_NFT_TABLE,
  PLUGIN_SOCKETS,
  PORT_TABLE,
  PROBE_TABLE,
  RULE_TABLE,
} from '../api/host-resources.js';
import { errorCode, errorText, WeaveError } from '../core/errors.js';
import { HOSTS_FILE, meshHosts, withMeshHosts } from '../core/etc-hosts-of-host.js';
import { editFile, readIfFile } from '../core/io/edit-file.js';
import {
  hostFile,
  hostRootOf,
  removeResolver,
  writtenResolvers,
} from '../core/io/netns-resolver.js';
import type { ListedChain } from '../core/nftables.js';
import { Attachments } from './bridge/list-workloads.js';
import { formerNeighbourLimits } from './bridge/sysctls.js';
import { ownPrefix, placeOf } from './firewall/foreign-chain-scripts.js';
import { removeOwnChain } from './firewall/foreign-chains.js';
import type { HostModules, TableName } from './linux/host-modules.js';
import { HOST_PORT_GROUP, WORKLOAD_PORT_GROUP } from './linux/interface-names.js';
import { lanRoutes } from './linux/lan-routes.js';
import type { LinkState } from './linux/link-state.js';
import { answerRoutes } from './linux/reply-routes.js';
import { underlayRoutes } from './linux/underlay-routes.js';

export interface Leftover {
  /** For people. */
  readonly what: string;
  /** @returns what is there, as often as it is there. */
  find(): readonly string[];
  /** All of it. */
  remove(): unknown;
}

/**
 * Every interface `vethwe…` is one, those of workloads and of Weave Net 2 included. Rules that
 * Weave Net 2 made with iptables are none.
 * @returns in the order in which they are to be removed.
 */
export function leftoversOn(bridge: string, deps: HostModules): readonly Leftover[] {
  const root = hostRootOf(deps.netns.host.inode);
  return [
    ...inPacketFilter(bridge, deps),
    ...inKernel(bridge, deps),
    ...(root === null ? [] : inFiles(root)),
  ];
}

const TABLES: readonly TableName[] = [
  { family: 'ip', name: NFT_TABLE },
  { family: 'ip6', name: NFT_TABLE },
  // May be left of a router that was killed.
  { family: 'ip', name: PROBE_TABLE },
  { family: 'ip6', name: PROBE_TABLE },
  { family: 'inet', name: NPC_NFT_TABLE },
  { family: 'bridge', name: NPC_NFT_TABLE },
  { family: 'bridge', name: PORT_TABLE },
  { family: 'inet', name: RULE_TABLE },
  { family: 'bridge', name: RULE_TABLE },
];

function inPacketFilter(bridge: string, deps: HostModules): readonly Leftover[] {
  const { nft, netns } = deps;
  const { host } = netns;
  const chains = (): readonly ListedChain[] => nft.listChains(host);
  const isOurs = ({ name }: ListedChain): boolean => name.startsWith(ownPrefix(bridge));
  const tables = (): string[] =>
    TABLES.filter((table) => nft.fingerprint(host, [table]) !== '').map(
      ({ family, name }) => `${family} ${name}`,
    );
  return [
    {
      what: 'rules in tables of other firewalls',
      find: () =>
        chains()
          .filter(isOurs)
          .flatMap((chain) => placeOf(chain)?.key ?? []),
      remove: async () => {
        for (const own of chains().filter(isOurs)) await removeOwnChain(own, chains(), deps);
      },
    },
    {
      what: 'nftables tables',
      find: tables,
      remove: () =>
        nft.apply(
          host,
          tables()
            .map((table) => `delete table ${table}\n`)
            .join(''),
        ),
    },
  ];
}

function inKernel(bridge: string, deps: HostModules): readonly Leftover[] {
  const { ip, netns, sysctl } = deps;
  const { host } = netns;
  const isOurs = ({ name, group }: LinkState): boolean =>
    name === bridge ||
    name.startsWith(INTERFACE_PREFIX) ||
    [HOST_PORT_GROUP, WORKLOAD_PORT_GROUP].includes(group);
  const links = (): LinkState[] => ip.links(host).filter(isOurs);
  const limits = () => formerNeighbourLimits((key) => sysctl.read(host, key));
  return [
    {
      what: 'routes',
      find: () => [...answerRoutes(host), ...underlayRoutes(host), ...lanRoutes(host)],
      remove: () => {
        ip.leadAnswers(host, null, true);
        ip.leadToLans(host, { routes: [], sources: [] });
        ip.keepUnderlay(host, null);
      },
    },
    {
      what: 'interfaces',
      find: () => links().map(({ name }) => name),
      remove: async () => {
        const all = ip.links(host);
        const found = all.find(({ name }) => name === bridge);
        // They lead to the workloads, where we have rules, too.
        const workloads = { require: () => ({ bridge: found as LinkState, links: all }) };
        if (found !== undefined) await new Attachments(workloads, deps).removeRules();
        const ends = await Promise.allSettled(links().map(({ index }) => ip.remove(index)));
        for (const end of ends) if (end.status === 'rejected') throw end.reason;
      },
    },
    {
      what: 'sysctls',
      find: () => limits().map(([key]) => key),
      remove: () => sysctl.writeAll(host, limits()),
    },
  ];
}

/** @param root where the host's files are. */
function inFiles(root: string): readonly Leftover[] {
  const hosts = (): string => hostFile(root, HOSTS_FILE);
  const sockets = Object.values(PLUGIN_SOCKETS);
  /** Its name follows from `WantedBy` in the unit. */
  const unit = '/etc/systemd/system/multi-user.target.wants/weave.service';
  return [
    {
      what: `lines in ${HOSTS_FILE}`,
      find: () => meshHosts(readIfFile(hosts()) ?? ''),
      remove: () => editFile(hosts(), (text) => withMeshHosts(text, []), { encoding: 'latin1' }),
    },
    files('name servers of network namespaces', () => writtenResolvers(root), removeResolver),
    files('sockets of Docker plugins', () => {
      // A router that is ending removes those that it listens on.
      const used = readFileSync('/proc/net/unix', 'utf8');
      const idle = sockets.filter((path) => !used.includes(path));
      return idle.map((path) => `${root}${path}`).filter(existsSync);
    }),
    files('start at boot', () => (isOwnUnit(readIfFile(unit) ?? '') ? [`${root}${unit}`] : [])),
    cniConfiguration(`${root}/etc/cni/net.d`),
    cniPlugins(`${root}/opt/cni/bin`),
  ];
}

/** @param folder where the container runtime looks for configurations. */
export const cniConfiguration = (folder: string): Leftover =>
  files('CNI configuration', () =>
    inFolder(folder, (name) => [CONFLIST_FILE, SUSPENDED_FILE, OLD_CONFIG_FILE].includes(name)),
  );

/** @param folder where it looks for plugins. */
export const cniPlugins = (folder: string): Leftover =>
  files('CNI plugins', () =>
    inFolder(
      folder,
      (name) =>
        [...PLUGIN_NAMES, LIBRARY_FOLDER].includes(name) ||
        [name, linkTarget(join(folder, name))].some(
          (file) => file.startsWith(PLUGIN_FILE_PREFIX) || file.startsWith(REFERENCE_PREFIX),
        ),
    ),
  );

const files = (
  what: string,
  find: () => string[],
  remove = (path: string): void => rmSync(path, { recursive: true, force: true }),
): Leftover => ({
  what,
  find,
  remove: () => {
    for (const path of find()) remove(path);
  },
});

const inFolder = (folder: string, isOurs: (name: string) => boolean): string[] =>
  existsSync(folder)
    ? readdirSync(folder)
        .filter(isOurs)
        .map((name) => join(folder, name))
    : [];

function linkTarget(path: string): string {
  try {
    return readlinkSync(path);
  } catch {
    return '';
  }
}

/** A kernel without a feature has nothing of ours in it. */
const NO_SUCH_FEATURE = ['EPROTONOSUPPORT', 'EAFNOSUPPORT', 'EOPNOTSUPP', 'EINVAL'];

/** @throws {WeaveError} `leftovers-unknown` */
function found({ what, find }: Leftover): readonly string[] {
  try {
    return find();
  } catch (error) {
    const { cause = error } = error as Error;
    if (NO_SUCH_FEATURE.includes(errorCode(cause))) return [];
    throw new WeaveError('leftovers-unknown', `cannot look for ${what}: ${errorText(error)}`);
  }
}

/** @returns a line for each thing that is there, as often as it is there. @throws {WeaveError} */
export const listLeftovers = (leftovers: readonly Leftover[]): string[] =>
  leftovers.flatMap((leftover) => found(leftover).map((one) => `${leftover.what}: ${one}`));

/** @returns a message for each that could not be removed, or not be looked for. */
export async function removeLeftovers(leftovers: readonly Leftover[]): Promise<string[]> {
  const problems: string[] = [];
  for (const leftover of leftovers) {
    await remove(leftover).catch((error: unknown) => problems.push(errorText(error)));
  }
  return problems;
}

async function remove(leftover: Leftover): Promise<void> {
  if (found(leftover).length === 0) return;
  let reason = 'another program has put them back';
  try {
    await leftover.remove();
  } catch (error) {
    reason = errorText(error);
  }
  const left = found(leftover).join(', ');
  if (left !== '') throw new Error(`cannot remove ${leftover.what} (${left}): ${reason}`);
}
