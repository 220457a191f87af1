/** The kinds of problems of the name service, and how they follow from its state. */

import type { DnsServerStatus } from '../../dns/io/dns-server.ts';
import { type DnsNameEntry, isLiveNameEntry } from '../../dns/name-entry.ts';
import { canonicalizeDomainName, isWithinDomain } from '../../lib/core/domain-name.ts';
import { formatPeerName } from '../../lib/core/peer-name.ts';
import { defineWarning, type Problem } from '../../lib/core/problem.ts';
import { joinLabels } from '../../lib/core/untrusted-text.ts';

/** Maximum number of names or addresses in one warning. */
const MAX_LISTED = 3;

export const DNS_LISTEN_FAILED = defineWarning('dns-listen-failed', {
  meaning: 'The DNS server cannot listen on some or all of its addresses.',
  advice: "check --dns-listen-address, and look for another program on its port with 'ss -lntup'",
});

export const RESOLVER_UNUSABLE = defineWarning('resolver-unusable', {
  meaning: 'An upstream resolver is missing, does not respond, or forwards queries back.',
  advice: 'check the name servers in /etc/resolv.conf, or in the file that --resolv-conf names',
});

export const DNS_OVERLOADED = defineWarning('dns-overloaded', {
  meaning: 'Workloads send more DNS queries than the server accepts, so the busiest lose some.',
  advice: "find the workloads with 'weave ps', and stop them or make them cache DNS answers",
});

export const NAME_HIDDEN = defineWarning('name-hidden', {
  meaning: "A workload's records are ignored because a host has the same name.",
  advice: "rename the workload, or run 'weave rename' on an admin",
});

export const CLOCK_SKEW = defineWarning('clock-skew', {
  meaning: "This host's clock differs from a peer's, so names from other hosts may not resolve.",
  advice: "check 'date' on each host, and run 'timedatectl set-ntp true' where it is wrong",
});

export const DOMAIN_CONFLICT = defineWarning('domain-conflict', {
  meaning: "Hosts use different DNS domains, or this host's name servers already serve the domain.",
  advice: 'set dns-domain to the same domain on all hosts, and use one that no other server serves',
});

export interface DnsProblemInput {
  /** The DNS domain in canonical form. */
  readonly domain: string;
  readonly server: DnsServerStatus;
  readonly entries: Iterable<DnsNameEntry>;
  /** The local names that do not resolve because they are certified host names. */
  readonly hiddenNames: readonly string[];
  /** The addresses whose queries the kernel's rate limit has recently dropped. */
  readonly throttledClients: readonly string[];
  /**
   * The difference in seconds between a peer's clock and this host's clock. It is only set while
   * the difference is so large that the peer's DNS entries are rejected, and is null otherwise.
   */
  readonly clockSkewS: number | null;
}

export function explainDnsProblems(input: DnsProblemInput): Problem[] {
  const { domain, server, entries, hiddenNames, throttledClients, clockSkewS } = input;
  const problems = server.failures.map((failure) =>
    DNS_LISTEN_FAILED.create(`names/${failure}`, `the DNS server cannot listen on ${failure}`),
  );
  if (server.addresses.length === 0) {
    const text = 'the DNS server is not listening on any address';
    problems.push(DNS_LISTEN_FAILED.create('names', text));
  }
  if (server.emptyResolvConf) {
    const text = `${server.emptyResolvConf} lists no usable upstream resolver, so workloads cannot resolve names outside ${domain}`;
    problems.push(RESOLVER_UNUSABLE.create('names', text));
  }
  for (const address of server.loops) {
    const text = `the upstream DNS resolver ${address} forwards queries back to this DNS server, and is ignored`;
    problems.push(RESOLVER_UNUSABLE.create(`names/${address}`, text));
  }
  for (const address of server.silent) {
    const text = `the upstream DNS resolver ${address} is not responding, so lookups of external names will be slow or fail`;
    problems.push(RESOLVER_UNUSABLE.create(`names/${address}`, text));
  }
  if (throttledClients.length > 0) {
    const text = `the DNS server is receiving too many queries, and drops some of those from ${joinLabels(throttledClients.toSorted(), MAX_LISTED)}`;
    problems.push(DNS_OVERLOADED.create('names', text));
  }
  if (hiddenNames.length > 0) {
    const names = hiddenNames.map((name) => name.replace(/\.$/, ''));
    const text = `this host's DNS records for ${joinLabels(names, MAX_LISTED)} are ignored because a host has that name`;
    problems.push(NAME_HIDDEN.create('names', text));
  }
  if (clockSkewS !== null) {
    const minutes = Math.round(Math.abs(clockSkewS) / 60);
    const text = `this host's clock is ${minutes} minutes ${clockSkewS > 0 ? 'behind' : 'ahead of'} a peer's, so names from other hosts may not resolve here`;
    problems.push(CLOCK_SKEW.create('clock', text));
  }
  const foreign = [...entries].find(
    (entry) =>
      isLiveNameEntry(entry) && !isWithinDomain(canonicalizeDomainName(entry.hostname), domain),
  );
  if (foreign !== undefined) {
    const text = `host ${formatPeerName(foreign.origin)} uses a --dns-domain other than ${domain}, so its names, such as ${foreign.hostname}, do not resolve here`;
    problems.push(DOMAIN_CONFLICT.create('names', text));
  }
  return problems;
}
