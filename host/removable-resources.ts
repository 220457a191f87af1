/**
 * Lists everything that Weave Net creates on a host, apart from its own directories and log. `weave
 * reset`, `weave doctor` and the uninstaller all rely on this list. Resources are never identified
 * by firewall rule comments, because other tools may drop those when they save and restore rules.
 * test/e2e/host/leftovers.test.ts checks that the list is complete.
 * Source: spec/weave-net-2/host-network.md 3.
 */

import { existsSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import {
  BUNDLED_LIBC_DIRECTORY,
  CNI_PLUGIN_FILE_PREFIX,
  CNI_PLUGIN_NAMES,
  CNI_REFERENCE_PLUGIN_FILE_PREFIX,
  CONFLIST_FILE,
  DEFAULT_SOCKET_PATH,
  DOCKER_PLUGIN_SOCKET_PATHS,
  EXIT_NFT_TABLE,
  FLOW_FILE_SUFFIX,
  isWeaveRouterUnit,
  LEGACY_CNI_CONFIG_FILE,
  StateFileName,
  WEAVE_INTERFACE_NAME_PREFIX,
} from '../lib/api/host-resource-names.ts';
import type { BaseContext } from '../lib/api/router-context.ts';
import { errorCode, errorText, WeaveError } from '../lib/core/errors.ts';
import {
  HOSTS_FILE,
  listManagedHostsLines,
  replaceManagedHostsLines,
} from '../lib/core/etc-hosts/host-entries.ts';
import { editFile, readRegularFileOrNull } from '../lib/core/io/edit-file.ts';
import {
  findHostRootForNetns,
  listManagedResolvConfs,
  removeNetnsResolvConf,
  resolveHostPath,
} from '../lib/core/io/netns-resolv-conf.ts';
import { readLinkOrNull } from '../lib/core/io/tolerant-read.ts';
import type { NftChainInfo } from '../lib/core/nftables-types.ts';
import { BOOT_TABLE } from './boot/boot-rules.ts';
import { AttachedWorkloadScanner } from './bridge/attached-workload-scanner.ts';
import { planNeighbourTableLimitRestore } from './bridge/sysctls.ts';
import {
  forceForwardingKey,
  formatIpv6ForwardingMarker,
  listMarkedIndexes,
} from './firewall/forwarding-rules.ts';
import { ALL_TABLES } from './firewall/layout.ts';
import { renderDeleteTablesScript } from './firewall/nft-table-spec.ts';
import { listStoppedGuardLinks, removeStoppedGuard } from './firewall/stopped-guard.ts';
import { removeAcceptChain } from './firewall/third-party-chain-manager.ts';
import { getAcceptChainPrefix, toThirdPartyChainRef } from './firewall/third-party-chain-rules.ts';
import { forwardingKey, readGlobalSwitch } from './forwarding/ipv4-forwarding.ts';
import type { HostDeps } from './linux/host-deps.ts';
import {
  isWorkloadBridgePort,
  OVERLAY_INTERFACE_GROUP,
  WORKLOAD_INTERFACE_GROUP,
} from './linux/interface-names.ts';
import type { LinkState } from './linux/link-state.ts';
import { describePolicyRouting, removePolicyRouting } from './linux/policy-routing.ts';
import { writeTablesOnce } from './reconciler/table-writer.ts';

export interface RemovableHostResource {
  /** A human-readable name for this kind of resource. */
  readonly description: string;
  /** Returns one description for each resource of this kind that exists on the host. */
  find(): readonly string[];
  /** Removes all resources of this kind. */
  remove(): unknown;
}

/**
 * Returns the kinds of host resources that `weave reset` removes, in removal order. All `vethwe*`
 * interfaces are included, even if Weave Net 2 created them. Weave Net 2's iptables rules are not
 * included.
 */
export function listRemovableHostResources(
  bridge: string,
  deps: HostDeps,
): readonly RemovableHostResource[] {
  const root = findHostRootForNetns(deps.netns.host.inode);
  return [
    forwardingLeftover(deps),
    // The interfaces must go before the rules that protect them, or the overlay is briefly open.
    ...kernelLeftovers(bridge, deps),
    ...firewallLeftovers(bridge, deps),
    ...(root === null ? [] : fileLeftovers(root)),
  ];
}

/**
 * Deletes the tables that a saved ruleset has restored at boot, which the router would otherwise
 * trust as those of its previous run. Without the bridge and its ports, they protect nothing.
 */
export async function removeStaleTables({
  config,
  hostDeps,
}: BaseContext & { readonly hostDeps: HostDeps }): Promise<void> {
  const { ip, nft } = hostDeps;
  const { host } = hostDeps.netns;
  const { bridge, dbPrefix } = config;
  if (ip.links(host).some(({ name }) => name === bridge || isWorkloadBridgePort(name))) return;
  // Keep the tables that block traffic during the boot.
  const usesExitNode = existsSync(`${dbPrefix}${StateFileName.exitNodeMarker}`);
  const kept = [BOOT_TABLE.name, ...(usesExitNode ? [EXIT_NFT_TABLE] : [])];
  const stale = ALL_TABLES.filter(
    (table) => !kept.includes(table.name) && nft.fingerprint(host, [table]) !== '',
  );
  if (stale.length > 0) await writeTablesOnce(hostDeps, renderDeleteTablesScript(stale));
}

/** Returns the forwarding settings that the router has enabled. */
function forwardingLeftover(deps: HostDeps): RemovableHostResource {
  const { ip, nft, netns, sysctl } = deps;
  const find = (): string[] => {
    const chains = nft.listChains(netns.host);
    const links = ip.links(netns.host);
    const indexes = listMarkedIndexes(chains, readGlobalSwitch(deps));
    return [
      ...links
        .filter(({ index }) => indexes.includes(index))
        .map(({ name }) => forwardingKey(name)),
      ...links
        .filter(({ index }) =>
          chains.some(({ name }) => name === formatIpv6ForwardingMarker(index)),
        )
        .map(({ name }) => forceForwardingKey(name)),
    ].filter((key) => sysctl.read(netns.host, key) === '1');
  };
  return {
    description: 'IP forwarding',
    find,
    remove: () =>
      sysctl.writeAll(
        netns.host,
        find().map((key) => [key, '0']),
      ),
  };
}

function firewallLeftovers(bridge: string, deps: HostDeps): readonly RemovableHostResource[] {
  const { nft, netns } = deps;
  const { host } = netns;
  const chains = (): readonly NftChainInfo[] => nft.listChains(host);
  const isManaged = ({ name }: NftChainInfo): boolean =>
    name.startsWith(getAcceptChainPrefix(bridge));
  const tables = () => ALL_TABLES.filter((table) => nft.fingerprint(host, [table]) !== '');
  return [
    {
      description: 'rules in other firewalls',
      find: () =>
        chains()
          .filter(isManaged)
          .flatMap((chain) => toThirdPartyChainRef(chain)?.key ?? []),
      remove: async () => {
        for (const acceptChain of chains().filter(isManaged))
          await removeAcceptChain(acceptChain, chains(), deps);
      },
    },
    {
      description: 'nftables tables',
      find: () => tables().map(({ family, name }) => `${family} ${name}`),
      remove: () => writeTablesOnce(deps, renderDeleteTablesScript(tables())),
    },
  ];
}

function kernelLeftovers(bridge: string, deps: HostDeps): readonly RemovableHostResource[] {
  const { ip, netns, sysctl, offloadGuard } = deps;
  const { host } = netns;
  const isManaged = ({ name, group }: LinkState): boolean =>
    name === bridge ||
    name.startsWith(WEAVE_INTERFACE_NAME_PREFIX) ||
    [OVERLAY_INTERFACE_GROUP, WORKLOAD_INTERFACE_GROUP].includes(group);
  const links = (): LinkState[] => ip.links(host).filter(isManaged);
  const guarded = (): LinkState[] =>
    ip.links(host).filter((link) => !isManaged(link) && offloadGuard.isAttached(link.index));
  const limits = () => planNeighbourTableLimitRestore((key) => sysctl.read(host, key));
  return [
    {
      description: 'interfaces',
      find: () => links().map(({ name }) => name),
      remove: async () => {
        const all = ip.links(host);
        const found = all.find(({ name }) => name === bridge);
        // Remove the nftables rules inside workloads first, because the workloads cannot be found
        // once their bridge ports are deleted.
        const workloads = { requireLink: () => ({ bridge: found as LinkState, links: all }) };
        if (found !== undefined) await new AttachedWorkloadScanner(workloads, deps).removeRules();
        const ends = await Promise.allSettled(links().map(({ index }) => ip.remove(index)));
        for (const end of ends) if (end.status === 'rejected') throw end.reason;
      },
    },
    {
      description: 'eBPF programs',
      find: () => guarded().map(({ name }) => name),
      remove: () => {
        for (const { index } of guarded()) offloadGuard.detach(index);
      },
    },
    {
      description: 'flush checks',
      find: () => listStoppedGuardLinks(deps).map(({ name }) => name),
      remove: () => removeStoppedGuard(deps),
    },
    {
      description: 'routes',
      find: () => describePolicyRouting(host),
      remove: () => void removePolicyRouting(host),
    },
    {
      description: 'sysctls',
      find: () => limits().map(([key]) => key),
      remove: () => sysctl.writeAll(host, limits()),
    },
  ];
}

/**
 * Returns the kinds of files that `weave reset` must remove from the host. `root` is the path at
 * which the host's file system is mounted.
 */
function fileLeftovers(root: string): readonly RemovableHostResource[] {
  const hosts = (): string => resolveHostPath(root, HOSTS_FILE);
  const sockets = Object.values(DOCKER_PLUGIN_SOCKET_PATHS);
  /**
   * The symlink that enables the systemd service. The path is determined by the unit's `WantedBy`
   * setting.
   */
  const unit = '/etc/systemd/system/multi-user.target.wants/weave.service';
  return [
    {
      description: `lines in ${HOSTS_FILE}`,
      find: () => listManagedHostsLines(readRegularFileOrNull(hosts()) ?? ''),
      remove: () =>
        editFile(hosts(), (text) => replaceManagedHostsLines(text, []), { encoding: 'latin1' }),
    },
    files(
      'resolv.conf files of network namespaces',
      () => listManagedResolvConfs(root),
      removeNetnsResolvConf,
    ),
    files('Docker plugin sockets', () => {
      // Skip sockets that are in use. A router that is shutting down removes its own sockets.
      const used = readFileSync('/proc/net/unix', 'utf8');
      const idle = sockets.filter((path) => !used.includes(path));
      return idle.map((path) => `${root}${path}`).filter(existsSync);
    }),
    files('UDP flows of a closed admin', () =>
      [`${root}${DEFAULT_SOCKET_PATH}${FLOW_FILE_SUFFIX}`].filter(existsSync),
    ),
    files('enabled systemd unit', () =>
      isWeaveRouterUnit(readRegularFileOrNull(unit) ?? '') ? [`${root}${unit}`] : [],
    ),
    createCniConfigRemover(`${root}/etc/cni/net.d`),
    createCniPluginRemover(`${root}/opt/cni/bin`),
  ];
}

/** Returns an object that finds and removes Weave Net's CNI configuration files in `directory`. */
export const createCniConfigRemover = (directory: string): RemovableHostResource =>
  files('CNI configuration', () =>
    filesIn(directory, (name) => [CONFLIST_FILE, LEGACY_CNI_CONFIG_FILE].includes(name)),
  );

/** Returns an object that finds and removes Weave Net's CNI plugin binaries in `directory`. */
export const createCniPluginRemover = (directory: string): RemovableHostResource =>
  files('CNI plugins', () =>
    filesIn(
      directory,
      (name) =>
        [...CNI_PLUGIN_NAMES, BUNDLED_LIBC_DIRECTORY].includes(name) ||
        [name, readLinkOrNull(join(directory, name)) ?? ''].some(
          (file) =>
            file.startsWith(CNI_PLUGIN_FILE_PREFIX) ||
            file.startsWith(CNI_REFERENCE_PLUGIN_FILE_PREFIX),
        ),
    ),
  );

const files = (
  what: string,
  find: () => string[],
  remove = (path: string): void => rmSync(path, { recursive: true, force: true }),
): RemovableHostResource => ({
  description: what,
  find,
  remove: () => {
    for (const path of find()) remove(path);
  },
});

const filesIn = (directory: string, isManaged: (name: string) => boolean): string[] =>
  existsSync(directory)
    ? readdirSync(directory)
        .filter(isManaged)
        .map((name) => join(directory, name))
    : [];

/**
 * Error codes that indicate a missing kernel feature. If the feature is missing, there is nothing
 * to remove.
 */
const NO_SUCH_FEATURE = ['EPROTONOSUPPORT', 'EAFNOSUPPORT', 'EOPNOTSUPP', 'EINVAL'];

/**
 * Lists the resources of one kind that exist on the host. The list is empty if the kernel does not
 * support that kind of resource.
 * @throws {WeaveError} `leftovers-unknown` if the resources cannot be listed.
 */
function found({ description: what, find }: RemovableHostResource): readonly string[] {
  try {
    return find();
  } catch (error) {
    const { cause = error } = error as Error;
    if (NO_SUCH_FEATURE.includes(errorCode(cause))) return [];
    throw new WeaveError('leftovers-unknown', `failed to list ${what}: ${errorText(error)}`);
  }
}

/**
 * Returns a description of each resource that the router has left on the host.
 * @throws {WeaveError} `leftovers-unknown` if any kind of resource cannot be listed.
 */
export const describeLeftoverResources = (leftovers: readonly RemovableHostResource[]): string[] =>
  leftovers.flatMap((leftover) =>
    found(leftover).map((resource) => `${leftover.description}: ${resource}`),
  );

/**
 * Removes the resources that the router has left on the host. Returns an error message for each
 * kind of resource that could not be listed or removed.
 */
export async function removeLeftoverResources(
  leftovers: readonly RemovableHostResource[],
): Promise<string[]> {
  const problems: string[] = [];
  for (const leftover of leftovers) {
    await remove(leftover).catch((error: unknown) => problems.push(errorText(error)));
  }
  return problems;
}

async function remove(leftover: RemovableHostResource): Promise<void> {
  if (found(leftover).length === 0) return;
  let reason = 'another program recreated the resources after they were removed';
  try {
    await leftover.remove();
  } catch (error) {
    reason = errorText(error);
  }
  const left = found(leftover).join(', ');
  if (left !== '') throw new Error(`cannot remove ${leftover.description} (${left}): ${reason}`);
}
