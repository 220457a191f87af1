/**
 * Starts other network programs on hosts that already run Weave Net, and upgrades a crowded host.
 *
 * @tools busybox dnsmasq docker git iptables socat tailscale ufw wireguard
 */
import { e2e } from '../../support/e2e.ts';
import { bootCrowd } from '../../support/lab/crowded-host.ts';
import { NEIGHBOUR_PROGRAMS } from '../../support/lab/neighbours.ts';
import { requirePreviousRelease } from '../../support/lab/previous-release.ts';
import { takeTour } from './crowded-tour.ts';

e2e('Weave Net and later neighbours work together', NEIGHBOUR_PROGRAMS, async (lab, t) => {
  const crowd = await bootCrowd(lab, t);
  if (crowd !== null) await takeTour(t, crowd, { order: 'after' });
});

e2e('crowded hosts upgrade from the previous release', NEIGHBOUR_PROGRAMS, async (lab, t) => {
  const release = await requirePreviousRelease(t);
  const crowd = release && (await bootCrowd(lab, t));
  if (crowd !== null) await takeTour(t, crowd, { order: 'before', firstDist: release?.dist });
});
