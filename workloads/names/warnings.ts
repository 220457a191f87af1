/** Derives the warnings of `weave status` from the status of the name service. */
import { canonical, isWithin } from '../../core/domain-name.js';
import type { Health } from '../../core/health.js';
import { formatPeerName } from '../../core/peer-name.js';
import { isLive } from '../../dns/name-entry.js';
import type { DnsReportInput } from './report.js';

export function reviewNames(
  health: Health,
  { server, clockSkewS, domain, entries }: DnsReportInput,
): void {
  const { failures, loops, silent, addresses, emptyResolvConf } = server;
  health.set('name server', [
    ...(addresses.length > 0
      ? []
      : ['the DNS server is not listening on any address; see the log']),
    ...failures.map((failure) => `the DNS server cannot listen on ${failure}`),
  ]);
  health.set(
    'resolv.conf',
    emptyResolvConf &&
      `${emptyResolvConf} has no resolver that can be asked, except perhaps this DNS server ` +
        `itself: workloads find no names outside of ${domain}`,
  );
  health.set('resolvers', [
    ...loops.map(
      (server) => `the resolver ${server} forwards queries back to this DNS server; ignoring it`,
    ),
    ...silent.map(
      (server) =>
        `the resolver ${server} does not answer; workloads find names of other domains late or not ` +
        'at all',
    ),
  ]);
  const skewS = clockSkewS ?? 0;
  const minutes = Math.round(Math.abs(skewS) / 60);
  health.set(
    'clock',
    clockSkewS === null
      ? null
      : `the clock of this host is ${minutes} minutes ${skewS > 0 ? 'behind' : 'ahead of'} that of ` +
          'another one: names of other hosts are not found here until both are right. Where ' +
          "'date' shows a wrong time, run 'timedatectl set-ntp true'",
  );
  const elsewhere = entries.find(
    (entry) => isLive(entry) && !isWithin(canonical(entry.hostname), domain),
  );
  health.set(
    'domain',
    elsewhere &&
      `the host ${formatPeerName(elsewhere.origin)} has another --dns-domain than ${domain}: its ` +
        `names, such as ${elsewhere.hostname}, are not found here`,
  );
}
