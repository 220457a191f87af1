/**
 * The long-lived machines of the Docker mode, which are all on one switch:
 *
 *   host1, host2, host3   192.0.2.1 to 3   Docker and a router
 *   reference             192.0.2.4        Docker alone
 *   outside               192.0.2.100      a client, a server and the upstream DNS server
 */
import { symlinkSync, writeFileSync } from 'node:fs';
import { installFromCondaForge } from '../../support/conda-forge.ts';
import { IMAGE, packImage } from '../../support/lab/docker.ts';
import type { EngineName } from '../../support/lab/docker-engines.ts';
import { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { addAddresses, NEAR } from '../../support/lab/underlay.ts';
import { WholeHost } from '../../support/lab/whole-host.ts';
import { connectFrom, send } from '../../support/traffic/netns-sockets.ts';
import { holdFor } from '../../support/wait.ts';
import { HOSTS, type HostName, WEAVE } from './application.ts';
import { listen, type Station, serveUpstreamDns } from './probes.ts';
import { finishAll, type Machine, netnsOf } from './site.ts';

export const OUTSIDE_ADDRESS = '192.0.2.100';
/** Returns the IPv6 address of the machine with this IPv4 address. */
export const toIpv6 = (address: string): string => address.replace('192.0.2.', NEAR.ipv6);
const CLI_PLUGINS = '/root/.docker/cli-plugins';
const ROUTER_API_PORT = 6784;
/** How long a killed router stays down, so that the closed paths are probed without it. */
const DOWNTIME_MS = 1500;

/** Signals a process of the host's own PID namespace, and waits until it has exited. */
const end = (signal: string, pid: string): string =>
  `pid=${pid}; kill -${signal} $pid; while grep -qs ') [^Z]' /proc/$pid/stat; do sleep 0.1; done`;

/** Returns the directory that contains `docker-compose`, or undefined without micromamba. */
export const installCompose = (): string | undefined =>
  installFromCondaForge('compose-5', ['docker-compose=5'])[0];

export class Testbed {
  readonly hosts: Readonly<Record<HostName, Machine>>;
  readonly reference: Machine;
  readonly outside: Station;
  readonly #lab: Lab;

  private constructor(lab: Lab, machines: readonly Machine[], outside: Station) {
    const [host1, host2, host3, reference] = machines as [Machine, Machine, Machine, Machine];
    this.#lab = lab;
    this.hosts = { host1, host2, host3 };
    this.reference = reference;
    this.outside = outside;
  }

  /**
   * @param composeFolder The result of `installCompose`.
   * @param engines The engines of the three hosts, and then that of the reference.
   */
  static async start(composeFolder: string, engines: readonly EngineName[]): Promise<Testbed> {
    const lab = new Lab();
    const network = { ...NEAR, ipv4: '192.0.2.' };
    const { hosts, switchNetns } = switchedHosts(lab, 4, { network, underlay: '4' });
    lab.ip(switchNetns, addAddresses([OUTSIDE_ADDRESS, toIpv6(OUTSIDE_ADDRESS)], 'br0'));
    for (const { netns, address } of hosts) lab.ip(netns, addAddresses([toIpv6(address)], 'eth0'));
    const outside = { key: 'outside', netns: `/run/netns/${switchNetns}` };
    lab.onClose(listen(outside));
    lab.onClose(serveUpstreamDns(outside.netns));
    const boots = hosts.map(async (labHost, index): Promise<Machine> => {
      const host = await WholeHost.boot(labHost, {});
      await host.ok('rm -f /etc/resolv.conf /usr/local/bin/docker-compose');
      writeFileSync(host.pathOf('/etc/resolv.conf'), `nameserver ${OUTSIDE_ADDRESS}\n`);
      symlinkSync(`${composeFolder}/docker-compose`, host.pathOf('/usr/local/bin/docker-compose'));
      await host.ok(
        `mkdir -p ${CLI_PLUGINS}; ln -sf ${composeFolder}/docker-compose ${CLI_PLUGINS}/`,
      );
      packImage(host.pathOf('/tmp'));
      await host.startDocker({ engine: engines[index] as EngineName });
      await host.ok(`docker import /tmp/image.tar ${IMAGE}`);
      return { name: HOSTS[index] ?? 'reference', host, address: labHost.address };
    });
    const testbed = new Testbed(lab, await Promise.all(boots), outside);
    await testbed.#connect();
    return testbed;
  }

  async #connect(): Promise<void> {
    const { host1, host2, host3 } = this.hosts;
    // Node doesn't list the addresses of a bridge without a carrier, so give it a port.
    await this.reference.host.ok(`set -e
      docker network create --opt com.docker.network.bridge.name=${WEAVE} ${WEAVE}
      ip link add idle0 up master ${WEAVE} type veth peer name idle1
      ip link set idle1 up`);
    await host1.host.ok('weave launch');
    await finishAll(
      [host2, host3].map(async ({ host }) => {
        // Any container may get any of these aliases. The admin's addresses stay guarded.
        const grants = 'network: web app db cache api store queue node box'.replace(
          /\S+/g,
          "--grant '$&*'",
        );
        const [command = ''] = (await host1.host.ok(`weave join-token ${grants}`)).split('\n');
        await host.ok(command);
      }),
    );
  }

  async askRouter(name: HostName, path: string): Promise<string> {
    const socket = connectFrom(netnsOf(this.hosts[name]), '127.0.0.1', ROUTER_API_PORT);
    return await send({
      host: '127.0.0.1',
      port: ROUTER_API_PORT,
      path,
      createConnection: () => socket,
    });
  }

  async restartEngine(name: HostName): Promise<void> {
    const { host } = this.hosts[name];
    await host.ok(end('TERM', '$(cat /run/docker.pid)'));
    await host.startDocker();
  }

  /** Cuts the power, and then starts the router before Docker, as the systemd unit does. */
  async reboot(name: HostName): Promise<void> {
    const { host } = this.hosts[name];
    await host.cutPower();
    await host.powerOn();
    await host.ok(`ip address replace ${toIpv6(this.hosts[name].address)}/64 dev eth0 nodad`);
    await host.ok('mkdir -p /run/docker/plugins; weave launch');
    await host.startDocker();
  }

  async killRouter(name: HostName): Promise<void> {
    const { host } = this.hosts[name];
    await host.ok(end('KILL', String.raw`$(pgrep -of '^(\S*/)?(weaver|node \S*router/main\.js)')`));
    await holdFor(DOWNTIME_MS);
    await host.ok('weave launch');
  }

  async upgradeRouter(name: HostName): Promise<void> {
    await this.hosts[name].host.ok('weave launch --take-over');
  }

  close(): void {
    this.#lab.close();
  }
}
