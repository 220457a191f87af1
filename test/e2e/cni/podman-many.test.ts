/**
 * Starts many Podman containers concurrently, and checks cleanup after Podman and its container
 * monitors are killed.
 *
 *   containers ── [h1]
 *
 * @suite explore
 * @tools cni-plugins iptables podman
 */
import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { e2e } from '../../support/e2e.ts';
import { CniRuntime } from '../../support/lab/cni.ts';
import type { Host } from '../../support/lab/host.ts';
import { getAddressOwners } from '../../support/lab/ipam.ts';
import { PodmanHost, requirePodman } from '../../support/lab/podman.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { runSync } from '../../support/shell.ts';
import { waitFor } from '../../support/wait.ts';

const RANGE = '10.37.0.0/16';
const ARGS = ['--ipalloc-range', RANGE, '--ipalloc-default-subnet', RANGE];
/** Number of containers. Starting 100 takes 50 s on an idle machine, and minutes on a busy one. */
const CONTAINER_COUNT = Number(process.env['PODMAN_CONTAINERS'] ?? 20);
const MONITORS_KILLED = 3;
const STARTS_KILLED = 4;
const DEADLINE_MS = 60_000;

const names = (prefix: string, count: number): string[] =>
  Array.from({ length: count }, (_, index) => `${prefix}${index}`);

/** Returns the allocated container addresses, keyed by container ID. */
async function allocatedAddresses(host: Host): Promise<Map<string, string>> {
  const held = new Map<string, string>();
  for (const [address, by] of await getAddressOwners(host)) {
    const id = /cni:weave:(\w+):eth0/.exec(by)?.[1];
    if (id !== undefined) held.set(id, address);
  }
  return held;
}

/** Returns the network namespace of each container's veth peer. */
async function portsOn({ lab, netns }: Host): Promise<string[]> {
  const { stdout } = await lab.exec(netns, ['ip', '-o', '-d', 'link', 'show', 'type', 'veth']);
  return stdout.split('\n').flatMap((line) => {
    return line.includes('alias cni:') ? [/link-netns (\S+)/.exec(line)?.[1] ?? ''] : [];
  });
}

e2e(
  'CNI GC releases the addresses of concurrently started Podman containers that were killed',
  ['podman', 'runc', 'nsenter'],
  async (lab, t) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    if (!requirePodman(t, h1)) return;
    const podman = new PodmanHost(h1);
    let namespaces: string[] = [];
    try {
      await h1.startRouter({ args: ARGS });
      const all = names('c', CONTAINER_COUNT);
      const addresses = await Promise.all(all.map((name) => podman.start(name)));
      assert.equal(
        new Set(addresses).size,
        CONTAINER_COUNT,
        `${SAFETY_VIOLATION}: an address was allocated twice`,
      );
      assert.deepEqual([...(await allocatedAddresses(h1)).values()].sort(), [...addresses].sort());
      assert.equal((await portsOn(h1)).length, CONTAINER_COUNT);

      // Kill some monitors and their containers, then kill Podman while it is starting others.
      const dead = all.slice(0, MONITORS_KILLED);
      for (const name of dead) await podman.crash(name);
      const starts = names('d', STARTS_KILLED).map((name) => podman.begin(name));
      namespaces = await waitFor(
        'the interfaces of the starting containers',
        DEADLINE_MS,
        async () => {
          const found = await portsOn(h1);
          return found.length === CONTAINER_COUNT + STARTS_KILLED ? found : null;
        },
      );
      for (const start of starts) start.kill('SIGKILL');
      await Promise.all(starts.map(({ ended }) => ended));
      const living = all.slice(MONITORS_KILLED);
      const ids = await podman.ids(...living);
      const gc = {
        'cni.dev/valid-attachments': ids.map((id) => ({ containerID: id, ifname: 'eth0' })),
      };
      // A plugin process can outlive the killed Podman process, so repeat GC until it has finished.
      await waitFor('GC to clean up the interrupted starts', DEADLINE_MS, async () => {
        await new CniRuntime(h1).ok('GC', null, gc);
        return (
          (await allocatedAddresses(h1)).size === living.length &&
          (await portsOn(h1)).length === living.length
        );
      });
      assert.deepEqual(
        [...(await allocatedAddresses(h1)).entries()].sort(),
        ids.map((id, index) => [id, addresses[MONITORS_KILLED + index]]).sort(),
      );
      const first = living[0] as string;
      const second = addresses[MONITORS_KILLED + 1] as string;
      await waitFor('a reply between two containers', DEADLINE_MS, () =>
        podman.reaches(first, second),
      );

      // DEL must succeed for containers that were already garbage-collected.
      await podman.close();
      assert.deepEqual([...(await allocatedAddresses(h1)).keys()], []);
      assert.deepEqual(await portsOn(h1), []);
    } finally {
      await podman.close();
      // Remove the namespaces that Podman had not yet recorded when it was killed.
      const left = namespaces.filter((name) => existsSync(`/run/netns/${name}`));
      for (const name of left) runSync(['ip', 'netns', 'del', name]);
    }
  },
);
