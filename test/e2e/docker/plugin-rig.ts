/** Sets up the Docker hosts for the tests of the network plugin. */
import type { TestContext } from 'node:test';
import { e2e } from '../../support/e2e.ts';
import { DockerHost, type DockerOptions } from '../../support/lab/docker.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { runSync } from '../../support/shell.ts';
import { secondsUnderLoad, waitFor } from '../../support/wait.ts';

/**
 * The default subnet leaves room for other networks, because a container cannot join two that
 * overlap.
 */
export const RANGE = [
  ...['--ipalloc-range', '10.36.0.0/16', '--ipalloc-default-subnet', '10.36.0.0/21'],
  '--resolv-conf=',
];
export const SOON_MS = 20_000;

export interface Rig {
  readonly lab: Lab;
  readonly host: Host;
  readonly docker: DockerHost;
  readonly args: readonly string[];
}

export function pluginTest(
  name: string,
  body: (rig: Rig) => Promise<void>,
  options: DockerOptions = {},
) {
  e2e(name, ['nsenter', 'tar', 'unshare'], async (lab: Lab, t: TestContext) => {
    const [host] = switchedHosts(lab, 1).hosts as [Host];
    await DockerHost.with(
      t,
      host,
      async (docker) => {
        const args = [...RANGE, ...docker.routerArgs];
        await host.startRouter({ args });
        await waitForNetwork(docker);
        await body({ lab, host, docker, args });
      },
      options,
    );
  });
}

export const waitForNetwork = (docker: DockerHost): Promise<true> =>
  waitFor('the Docker network weave', SOON_MS, async () => {
    return (await docker.docker('network', 'inspect', 'weave')).code === 0;
  });

/**
 * Waits until the name resolves to the address. An empty address waits for the record to be
 * removed.
 */
export const waitForName = (host: Host, name: string, address: string): Promise<true> =>
  waitFor(`${name} at ${address}`, SOON_MS, async () => {
    const { body } = await host.api('GET', '/status/dns');
    const line = body.split('\n').find((each) => each.startsWith(`${name} `));
    return (line?.split(/ +/)[1] ?? '') === address;
  });

export const reaches = async (docker: DockerHost, from: string, to: string): Promise<boolean> =>
  / 0% packet loss/.test(
    await docker.exec(from, 'ping', '-c', '1', '-w', `${secondsUnderLoad(5)}`, to),
  );

/** An interface, with the path of its namespace. */
export type Nic = Readonly<Record<'netns' | 'device' | 'mac' | 'ipv4' | 'ipv6', string>>;

export const shellIn = ({ netns }: Pick<Nic, 'netns'>, script: string): string =>
  runSync(['nsenter', `--net=${netns}`, 'sh', '-ec', script]);

export function findNic(netns: string, subnet: string): Nic {
  const [, device = '', , ipv4 = ''] = shellIn({ netns }, `ip -o address show to ${subnet}`).split(
    /[ /]+/,
  );
  const details = shellIn({ netns }, `ip address show dev ${device}`);
  const find = (pattern: RegExp): string => pattern.exec(details)?.[1] ?? '';
  return { netns, device, ipv4, mac: find(/ether (\S+)/), ipv6: find(/inet6 (fd[^/]+)/) };
}
