/** Checks that the router under test has a complete and correct view of the simulated network. */
import type { ServedReport } from '../../test/support/served-report.ts';
import { listNamesOf, RULES } from './simulated-member.ts';

/**
 * Returns a description of each difference between the router's state and the network's.
 * @param ruleset The output of `nft list ruleset` on the router's host.
 * @param members The indexes of the current members.
 */
export function listDifferences(
  report: ServedReport,
  ruleset: string,
  members: readonly number[],
): string[] {
  const { Router, DNS, IPAM, WeaveNet } = report;
  const names = members.flatMap(listNamesOf);
  const remoteNames = (DNS?.Entries ?? []).filter(
    (entry) => entry.Tombstone === 0 && entry.Origin !== Router.Name,
  );
  const learnt = new Set(remoteNames.map(({ Hostname, Address }) => `${Hostname} ${Address}`));
  const sources = names.filter(({ hostname }) => hostname.startsWith('web.'));
  const inKernel = new Set(ruleset.match(/\d+\.\d+\.\d+\.\d+/g));
  const hosts = members.length + 1;
  const counts = [
    ['members', WeaveNet?.members?.hosts.length, hosts],
    ['peers', Router.Peers?.length, hosts],
    ['routes', Router.UnicastRoutes?.length, hosts],
    ['router versions', WeaveNet?.routers?.length, hosts],
    ['range owners', new Set(IPAM?.Entries?.map(({ Peer }) => Peer)).size, hosts],
    ['names', learnt.size, names.length],
    [
      'correct names',
      names.filter((name) => learnt.has(`${name.hostname} ${name.address}`)).length,
      names.length,
    ],
    ['rules', WeaveNet?.rules?.rules.length, RULES.length],
    [
      'allowed sources in nftables',
      sources.filter(({ address }) => inKernel.has(address)).length,
      sources.length,
    ],
  ] as const;
  return counts
    .filter(([, actual, expected]) => actual !== expected)
    .map(([what, actual, expected]) => `${actual ?? 0} ${what} instead of ${expected}`);
}
