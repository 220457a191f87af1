/**
 * Says what must work while each program of neighbours.sh runs on a host. The crowded hosts and the
 * chaos test share this list.
 */
import { join } from 'node:path';
import { projectRoot } from '../vectors.ts';
import { secondsUnderLoad } from '../wait.ts';

export const NEIGHBOURS_SCRIPT = join(projectRoot, 'test/support/lab/neighbours.sh');
/** The number of the machine at the other end of both VPNs. */
export const PROVIDER_NUMBER = 250;
/** The programs that the neighbours need, apart from Tailscale and Docker. */
export const NEIGHBOUR_PROGRAMS = [
  ...['busybox', 'dnsmasq', 'iptables', 'socat', 'ufw', 'wg-quick', 'wireguard-go'],
];

/**
 * The neighbours, in an order of starting in which they work together. If wg-quick starts after
 * Tailscale, its routing rules come first and take the tailnet's traffic.
 */
export const NEIGHBOURS = [
  ...(['ufw', 'floating_address', 'dnsmasq', 'wg_quick', 'tailscale', 'compose'] as const),
] as const;
export type Neighbour = (typeof NEIGHBOURS)[number];

export interface NeighbourHost {
  readonly number: number;
  /** The host's address on its LAN. */
  readonly address: string;
  readonly floatingAddress: string;
}

export interface NeighbourProbe {
  /** The machine that sends the probe. `lan` is any other machine on the host's LAN. */
  readonly from: 'host' | 'lan' | 'provider';
  /** A call of a function in neighbours.sh. */
  readonly call: string;
  readonly expected: RegExp;
}

/** Returns the line of shell that makes a probe's call, with a timeout that suits the load. */
export const formatProbe = (call: string): string =>
  `env WAIT_SECONDS=${secondsUnderLoad(1)} ${NEIGHBOURS_SCRIPT} ${call}`;

/** Returns the probe of a host's DNS filter at one of the host's addresses. */
export const probeFilter = (from: NeighbourProbe['from'], address: string): NeighbourProbe => ({
  from,
  call: `resolve ads.example.com ${address}`,
  expected: /^203\.0\.113\.53$/,
});

/** Lists a neighbour's traffic in both directions. The host must `serve 7000`. */
export function listNeighbourProbes(
  neighbour: Neighbour,
  { number, address, floatingAddress }: NeighbourHost,
): NeighbourProbe[] {
  /** Expects the machine with the number `server` to answer, and to see this client address. */
  const reach = (from: NeighbourProbe['from'], call: string, server: number, client = '') => ({
    from,
    call,
    expected: new RegExp(`^${server} ${RegExp.escape(client)}`),
  });
  switch (neighbour) {
    case 'tailscale':
      return [
        reach('host', 'ask 100.64.0.1 7000', PROVIDER_NUMBER, '100.64.'),
        reach('provider', `ask_tailnet ${number} 7000`, number, '100.64.0.1'),
      ];
    case 'wg_quick':
      return [
        reach('host', 'ask 203.0.113.80 7000', PROVIDER_NUMBER, `172.29.0.${number}`),
        reach('provider', `ask 172.29.0.${number} 7000`, number, '172.29.0.254'),
      ];
    case 'ufw':
      return [
        reach('lan', `ask ${address} 7000`, number),
        { from: 'lan', call: `knock ${address} 7001`, expected: /^filtered$/ },
      ];
    case 'dnsmasq':
      return [probeFilter('lan', address), probeFilter('host', address)];
    case 'compose':
      return [reach('lan', `ask ${address} 7002`, PROVIDER_NUMBER)];
    case 'floating_address':
      return [reach('lan', `ask ${floatingAddress} 7000`, number)];
  }
}
