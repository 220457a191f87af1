/** Derives the problems of the name service from its state. */

import type { DnsServerStatus } from '../../dns/io/dns-server.js';
import { type DnsNameEntry, isLiveNameEntry } from '../../dns/name-entry.js';
import { canonicalizeDomainName, isWithinDomain } from '../../lib/core/domain-name.js';
import { formatPeerName } from '../../lib/core/peer-name.js';
import type { Problem } from '../../lib/core/problem.js';
import { joinLabels } from '../../lib/core/truncate-and-escape.js';
import {
  CLOCK_SKEW,
  DNS_LISTEN_FAILED,
  DNS_OVERLOADED,
  DOMAIN_CONFLICT,
  NAME_HIDDEN,
  RESOLVER_UNUSABLE,
} from './problems.js';

/** Maximum number of names or addresses in one warning. */
const MAX_LISTED = 3;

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
