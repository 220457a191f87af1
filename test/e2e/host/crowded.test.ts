/**
 * Installs Weave Net on hosts that already run other network programs.
 *
 * @suite ci
 * @tools busybox dnsmasq docker iptables socat tailscale ufw wireguard
 */
import { e2e } from '../../support/e2e.ts';
import { bootCrowd } from '../../support/lab/crowded-host.ts';
import { NEIGHBOUR_PROGRAMS } from '../../support/lab/neighbours.ts';
import { takeTour } from './crowded-tour.ts';

e2e('Weave Net and earlier neighbours work together', NEIGHBOUR_PROGRAMS, async (lab, t) => {
  const crowd = await bootCrowd(lab, t);
  if (crowd !== null) await takeTour(t, crowd, { order: 'before' });
});
