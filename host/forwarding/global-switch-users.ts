/**
 * Looks for signs that another program or the operator depends on `net.ipv4.ip_forward`. The kernel
 * does not record who has written it, so any sign counts.
 */
import { readdirSync } from 'node:fs';
import { NFT_TABLE, WEAVE_INTERFACE_NAME_PREFIX } from '../../lib/api/host-resource-names.ts';
import { readOrNull, readTextOrNull } from '../../lib/core/io/tolerant-read.ts';
import { PHYSICAL_KINDS } from '../firewall/link-roles.ts';
import type { HostNetworkContext } from '../linux/host-deps.ts';
import { isDefaultRoute, type LinkState } from '../linux/link-state.ts';

/** Source: sysctl.d(5). */
const SYSCTL_DIRECTORIES = ['/etc', '/run', '/usr/local/lib', '/usr/lib'].map(
  (parent) => `${parent}/sysctl.d`,
);
const ENABLES_FORWARDING = /^\s*-?net[./]ipv4[./](ip_forward|conf[./]all[./]forwarding)\s*=\s*1/m;
const FORWARD_HOOK = 2;

/** Describes the first possible user, such as `interface docker0`. Returns null if there is none. */
export function findGlobalSwitchUser(
  links: readonly LinkState[],
  { config, ip, nft, netns }: HostNetworkContext,
): string | null {
  if (config.kubernetes !== null) return 'Kubernetes';
  // A host that is itself a container has virtual NICs, whose kind its uplink shows.
  const uplinks = ip.routes(netns.host).filter(isDefaultRoute);
  const hasVethUplink = links.some(
    ({ name, kind }) => kind === 'veth' && uplinks.some(({ device }) => device === name),
  );
  const nicKinds = [...PHYSICAL_KINDS, ...(hasVethUplink ? ['veth'] : [])];
  const link = links
    .filter(({ name, master }) => name !== config.bridge && master !== config.bridge)
    .filter(({ name }) => !name.startsWith(WEAVE_INTERFACE_NAME_PREFIX))
    .find(({ kind, up, addresses }) => !nicKinds.includes(kind) && (up || addresses.length > 0));
  if (link !== undefined) return `interface ${link.name}`;
  const chain = nft
    .listChains(netns.host)
    .filter(({ table }) => !table.startsWith(NFT_TABLE))
    .find(({ hook }) => hook?.type === 'nat' || hook?.number === FORWARD_HOOK);
  if (chain !== undefined) return `nftables table ${chain.table}`;
  if (readTextOrNull('/proc/net/ip_tables_names')?.trim()) return 'iptables-legacy';
  const files = SYSCTL_DIRECTORIES.flatMap((directory) =>
    (readOrNull(() => readdirSync(directory)) ?? []).map((name) => `${directory}/${name}`),
  );
  const enables = (path: string): boolean => ENABLES_FORWARDING.test(readTextOrNull(path) ?? '');
  return ['/etc/sysctl.conf', ...files].find(enables) ?? null;
}
