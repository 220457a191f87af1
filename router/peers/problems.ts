/** The kinds of problems with this host's identity, and with how it fits in with its peers. */
import { defineWarning } from '../../lib/core/problem.ts';

export const PEER_NAME_CHANGED = defineWarning('peer-name-changed', {
  meaning:
    'This host switched to a new peer name and new addresses, probably because its disk was cloned or reinstalled.',
  advice: 'update anything that uses the old addresses; this warning ends after a day',
});

export const IPV6_RANGES_DIFFER = defineWarning('ipv6-ranges-differ', {
  meaning: 'Hosts use different IPv6 ranges.',
  advice: 'use the same --ipalloc-range and --ipalloc-range6 on all hosts',
});

export const FORWARDING_LOOP = defineWarning('forwarding-loop', {
  meaning: 'The same network is attached to the overlay twice.',
  advice: 'detach one of the ports, but not the one through which you are logged in',
});
