/** Combines what this host and the surveyed ones know about the links of the whole network. */
import type { LinkDetails } from '../api/network-overview.ts';
import type { RouterStatusReport } from '../api/status-report.ts';
import { joinLabels } from '../core/untrusted-text.ts';
import { listOwnLinks } from './describe-own-host.ts';
import type { HostHealth } from './host-health.ts';
import { listClaims, type OtherHosts } from './other-hosts.ts';

const MAX_NAMED_LINKS = 2;

/** Lists each link once, the notable ones first. Of its ends' claims, the worse one counts. */
export function describeLinks(
  report: RouterStatusReport,
  hosts: readonly HostHealth[],
): LinkDetails[] {
  const indexOf = new Map(hosts.map(({ name }, index) => [name, index]));
  const rates = new Map(report.survey?.map(({ peer, linkRates }) => [peer, linkRates]));
  const links = new Map<number, LinkDetails>();
  for (const [host, claims] of listClaims(report, hosts).entries()) {
    for (const link of host === 0 ? listOwnLinks(report) : (claims?.links ?? [])) {
      const other = indexOf.get(link.peer);
      if (other === undefined || other === host) continue;
      const [from, to] = [Math.min(host, other), Math.max(host, other)];
      const known = links.get(from * hosts.length + to);
      const rate = rates.get(hosts[host]?.name ?? '')?.[link.peer] ?? 0;
      links.set(from * hosts.length + to, {
        from,
        to,
        isEncrypted: link.isEncrypted && (known?.isEncrypted ?? true),
        isOverTcp: link.isOverTcp || (known?.isOverTcp ?? false),
        bitsPerSecond: Math.max(rate, known?.bitsPerSecond ?? 0),
      });
    }
  }
  const isNotable = (link: LinkDetails): number => Number(!link.isEncrypted || link.isOverTcp);
  return [...links.values()].sort(
    (a, b) => isNotable(b) - isNotable(a) || b.bitsPerSecond - a.bitsPerSecond,
  );
}

/** Returns `enabled` only if every link is known to be encrypted. */
export function describeEncryption(
  { encryption }: RouterStatusReport,
  hosts: readonly HostHealth[],
  links: readonly LinkDetails[],
  { checks }: OtherHosts,
): string {
  if (!encryption) return 'disabled';
  const plain = links
    .filter(({ isEncrypted }) => !isEncrypted)
    .map(({ from, to }) => `${hosts[from]?.nickname} – ${hosts[to]?.nickname}`);
  if (plain.length > 0) return `enabled, except on ${joinLabels(plain, MAX_NAMED_LINKS)}`;
  // A checked host reports its own links, so only a link between two others is unknown.
  const unknown = checks.filter((check) => check !== null && check !== 'checked');
  return unknown.length < 2 ? 'enabled' : 'enabled, as far as the hosts were checked';
}
