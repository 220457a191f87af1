/**
 * Starts many routers on one machine in sequence, giving each up to two running routers as peers.
 */
import type { Host, RouterOptions } from './lab/host.ts';
import { waitFor } from './wait.ts';

/** Timeout per host, because all routers share one machine's CPU. */
const MS_PER_HOST = 2_000;

export async function startOneByOne(
  hosts: readonly Host[],
  optionsOf: (host: Host) => Omit<RouterOptions, 'peers'>,
): Promise<void> {
  for (const [index, host] of hosts.entries()) {
    if (host.router !== null) continue;
    // Vary the initial peers, so that connections don't concentrate on the same two hosts.
    const known = [hosts[index - 1], hosts[index >> 1]].filter((other) => other && other !== host);
    const peers = [...new Set(known.map((other) => (other as Host).address))];
    await host.startRouter({ ...optionsOf(host), peers });
  }
}

/** Waits until every router has a unicast route to every other router. */
export async function waitOneMesh(hosts: readonly Host[]): Promise<void> {
  for (const host of hosts) {
    await waitFor(`full routing table on ${host.label}`, hosts.length * MS_PER_HOST, async () => {
      const { UnicastRoutes } = (await host.report()).Router;
      return (UnicastRoutes ?? []).length === hosts.length;
    });
  }
}

export async function establishedCount(host: Host): Promise<number> {
  return (await host.connections()).filter(({ State }) => State === 'established').length;
}
