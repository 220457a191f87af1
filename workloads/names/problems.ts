/** The kinds of problems of the name service. */
import { defineWarning } from '../../lib/core/problem.js';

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
