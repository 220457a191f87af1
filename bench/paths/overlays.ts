/**
 * Starts Weave Net or Tailscale on a path, each with its default MTU and offloads. Traffic runs
 * between the hosts' own overlay addresses, so Tailscale does not pay for subnet routing.
 */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { PASSWORD } from '../../test/support/e2e.ts';
import type { Host } from '../../test/support/lab/host.ts';
import { runOk } from '../../test/support/shell.ts';
import { projectRoot } from '../../test/support/vectors.ts';
import { waitFor } from '../../test/support/wait.ts';
import { waitForTcpListener } from '../measure/tcp.ts';
import type { RunningSystemUnderTest, SystemUnderTest } from '../system.ts';
import { createRouterKind } from '../systems/ours.ts';
import type { Counters, PathNetwork } from './network.ts';

const START_DEADLINE_MS = 10_000;

export interface RunningOverlay extends RunningSystemUnderTest {
  /** Returns the overlay's own drop counters. */
  readonly readDrops?: () => Promise<Counters>;
}

/** @param dist The build to run, if it is not this checkout's. */
export async function startWeave(
  network: PathNetwork,
  cipher: string,
  dist?: string,
): Promise<RunningOverlay> {
  const { hosts, server, sender, receiver } = network;
  const endpointOf = (host: Host) => ({
    netns: host.netns,
    address: `10.32.0.${hosts.indexOf(host) + 1}`,
  });
  for (const host of hosts) {
    if (dist !== undefined) host.kind = createRouterKind([join(dist, 'router/main.js')]);
    await host.startRouter({
      password: PASSWORD,
      args: ['--cipher', cipher],
      peers: host === server ? [] : [server.address],
    });
    await host.weaveOk('expose', `${endpointOf(host).address}/24`);
  }
  await waitFor(`a connection that uses ${cipher}`, START_DEADLINE_MS, async () =>
    (await sender.connections()).some(({ Attrs }) => Attrs?.['cipher'] === cipher),
  );
  return {
    from: endpointOf(sender),
    to: endpointOf(receiver),
    pids: hosts.map(({ router }) => router?.pid ?? -1),
    async readDrops() {
      const drops: Counters = {};
      for (const host of hosts) {
        const { WeaveNet: report } = await host.report();
        for (const [reason, count] of Object.entries(report?.dataPlane?.drops ?? {}))
          drops[`${host.label} ${reason}`] = count;
        drops[`${host.label} tcp-datagrams-dropped`] =
          report?.counters['tcp-datagrams-dropped'] ?? 0;
      }
      return drops;
    },
  };
}

export const TAILSCALE: Pick<SystemUnderTest, 'needs' | 'source'> = {
  needs: { tailscaled: 'tailscale' },
  source: {
    tool: 'go',
    module: 'tailscale.com',
    programs: ['/cmd/tailscaled', '/cmd/tailscale'],
    helper: join(projectRoot, 'bench/paths/tailscale-hub.go'),
  },
};

/** Starts Tailscale, with the server as its control server, DERP server and peer relay. */
export async function startTailscale(network: PathNetwork): Promise<RunningOverlay> {
  const { lab, hosts, server, sender, receiver } = network;
  const socketOf = (host: Host): string => join(host.folder, 'tailscale.sock');
  const tailscale = (host: Host, ...args: string[]): Promise<string> =>
    runOk(['tailscale', `--socket=${socketOf(host)}`, ...args]);
  const hub = lab.start(server.netns, ['tailscale-hub', server.address], { label: 'hub' });
  await waitForTcpListener('Tailscale control', hub, 80);
  const pids = [hub.pid];
  for (const host of hosts) {
    const argv = [
      // Keep the daemon away from this machine's HTTP proxy, log directory and systemd-resolved.
      ...['env', '-i', `PATH=${process.env['PATH']}`, `TS_LOGS_DIR=${host.folder}`],
      'DBUS_SYSTEM_BUS_ADDRESS=unix:path=/dev/null',
      ...['tailscaled', '--no-logs-no-support', '--port=41641'],
      ...[`--statedir=${host.folder}`, `--socket=${socketOf(host)}`],
    ];
    pids.push(lab.start(host.netns, argv, { label: host.label }).pid);
    await waitFor('the socket of tailscaled', START_DEADLINE_MS, () => existsSync(socketOf(host)));
    await tailscale(host, 'up', '--accept-dns=false', `--login-server=http://${server.address}`);
    if (host === server) await tailscale(host, 'set', '--relay-server-port=40000');
  }
  const endpointOf = async (host: Host) => ({
    netns: host.netns,
    address: (await tailscale(host, 'ip', '-4')).trim(),
  });
  return { from: await endpointOf(sender), to: await endpointOf(receiver), pids };
}
