/** Derives the warnings of `weave status` from the status of the name service. */

import { isLiveNameEntry } from '../../dns/name-entry.js';
import { joinLabels } from '../../lib/api/host-labels.js';
import { canonicalizeDomainName, isWithinDomain } from '../../lib/core/domain-name.js';
import type { HealthTracker } from '../../lib/core/health-tracker.js';
import { formatPeerName } from '../../lib/core/peer-name.js';
import { createWarning } from '../../lib/core/problem.js';
import type { DnsReportInput } from './dns-report.js';

/** Maximum number of names in one warning. */
const MAX_HIDDEN_NAMES = 3;

export function updateDnsWarnings(
  health: HealthTracker,
  { server, clockSkewS, domain, entries, hiddenNames = [] }: DnsReportInput,
): void {
  const { failures, loops, silent, addresses, emptyResolvConf } = server;
  health.set('name server', [
    ...(addresses.length > 0
      ? []
      : [
          createWarning(
            'dns-not-listening',
            'names',
            'the DNS server is not listening on any address',
            'see the log',
          ),
        ]),
    ...failures.map((failure) =>
      createWarning(
        'dns-listen-failed',
        `names/${failure}`,
        `the DNS server cannot listen on ${failure}`,
      ),
    ),
  ]);
  health.set(
    'resolv.conf',
    !emptyResolvConf
      ? null
      : createWarning(
          'no-resolver',
          'names',
          `${emptyResolvConf} lists no usable upstream resolver, so workloads cannot resolve names outside ${domain}`,
        ),
  );
  health.set('resolvers', [
    ...loops.map((server) =>
      createWarning(
        'resolver-loop',
        `names/${server}`,
        `the upstream DNS resolver ${server} forwards queries back to this DNS server; ignoring it`,
      ),
    ),
    ...silent.map((server) =>
      createWarning(
        'resolver-unreachable',
        `names/${server}`,
        `the upstream DNS resolver ${server} is not responding; lookups of external names will be slow or fail`,
      ),
    ),
  ]);
  const hidden = joinLabels(
    hiddenNames.map((name) => name.replace(/\.$/, '')),
    MAX_HIDDEN_NAMES,
  );
  health.set(
    'names of hosts',
    hidden === ''
      ? null
      : createWarning(
          'name-hidden',
          'names',
          `this host's DNS records for ${hidden} are ignored because a host has that name`,
          "rename the workload, or run 'weave rename' on an admin",
        ),
  );
  const skewS = clockSkewS ?? 0;
  const minutes = Math.round(Math.abs(skewS) / 60);
  health.set(
    'clock',
    clockSkewS === null
      ? null
      : createWarning(
          'clock-skew',
          'clock',
          `this host's clock is ${minutes} minutes ${skewS > 0 ? 'behind' : 'ahead of'} a peer's, so names from other hosts may not resolve here`,
          "check 'date' on each host, and run 'timedatectl set-ntp true' where it is wrong",
        ),
  );
  const elsewhere = entries.find(
    (entry) =>
      isLiveNameEntry(entry) && !isWithinDomain(canonicalizeDomainName(entry.hostname), domain),
  );
  health.set(
    'domain',
    elsewhere === undefined
      ? null
      : createWarning(
          'domains-differ',
          'names',
          `host ${formatPeerName(elsewhere.origin)} uses a --dns-domain other than ${domain}, so its names, such as ${elsewhere.hostname}, do not resolve here`,
        ),
  );
}
