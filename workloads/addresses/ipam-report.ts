/**
 * Builds the IPAM sections of the status report. They contain the fields that Weave Net 2 defined
 * and the fields added in version 3.
 */

import type { IpamStatus } from '../../ipam/allocator-types.js';
import type { IpamStoreStatus } from '../../ipam/io/ipam-runner.js';
import type { ExtendedIpamReport, IpamStatusReport } from '../../lib/api/status-report.js';
import { formatIpv4, formatIpv4Cidr } from '../../lib/core/numeric-ipv4.js';
import { formatPeerName, withFormattedPeer } from '../../lib/core/peer-name.js';
import { toSortedDictionary } from '../../lib/core/report-json.js';
import { escapeUnprintable } from '../../lib/core/truncate-and-escape.js';

export interface IpamReportInput {
  readonly status: IpamStatus;
  readonly store: IpamStoreStatus;
  readonly counters: Readonly<Record<string, number>>;
  /** Recent renumberings in the form `NAME: OLD -> NEW`. See workload-renumberer.ts. */
  readonly renumbered: readonly string[];
  /** The prefix of the workloads' IPv6 addresses, or null if IPv6 is disabled. */
  readonly ipv6Range: string | null;
}

export function buildIpamReport(status: IpamStatus): IpamStatusReport {
  const { vote } = status;
  return {
    Paxos:
      vote === null
        ? null
        : { Elector: vote.elector, KnownNodes: vote.knownNodes, Quorum: vote.quorum },
    Range: formatIpv4Cidr(status.universe),
    RangeNumIPs: status.universeAddresses,
    ActiveIPs: status.activeAddresses,
    DefaultSubnet: formatIpv4Cidr(status.defaultSubnet),
    Entries: status.entries.map((entry) => ({
      Token: formatIpv4(entry.token),
      Size: entry.size,
      Peer: formatPeerName(entry.peer),
      Nickname: escapeUnprintable(entry.nickname),
      IsKnownPeer: entry.known,
      Version: entry.version,
    })),
    PendingClaims: status.pendingClaims.map(({ ident, cidr }) => ({
      Ident: escapeUnprintable(ident),
      CIDR: { Addr: formatIpv4(cidr.address), PrefixLen: cidr.prefixLength },
    })),
    PendingAllocates: status.pendingAllocates.map(
      ({ ident, subnet }) => `${escapeUnprintable(ident)} ${formatIpv4Cidr(subnet)}`,
    ),
  };
}

export function buildExtendedIpamReport(input: IpamReportInput): ExtendedIpamReport {
  const { status, store, counters, renumbered } = input;
  return {
    summary: status.summary,
    ipv6Range: input.ipv6Range,
    owners: status.owners.map((owner) => ({
      ...withFormattedPeer(owner),
      nickname: escapeUnprintable(owner.nickname),
    })),
    conflicts: status.conflicts.length,
    stranded: status.stranded.length,
    duplicates: status.duplicates.length,
    renumbered: renumbered.map(escapeUnprintable),
    pauseReason: status.pauseReason,
    saves: store.saves,
    saveFailures: store.failures,
    counters: toSortedDictionary(counters),
  };
}
