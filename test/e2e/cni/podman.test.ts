/**
 * Tests the CNI plugin with Podman as the container runtime on each host.
 *
 *   containers ── [h1] ──── [h2] ── containers
 *
 * @tools cni-plugins iptables podman
 */
import assert from 'node:assert/strict';
import { e2e, startMesh, waitFullMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { getAddressOwners } from '../../support/lab/ipam.ts';
import { PodmanHost, requirePodman } from '../../support/lab/podman.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { waitFor } from '../../support/wait.ts';

const RANGE = '10.37.0.0/16';
const ARGS = ['--ipalloc-range', RANGE, '--ipalloc-default-subnet', RANGE];
const CONCURRENT_CONTAINERS = 4;
const DEADLINE_MS = 60_000;

const portsOf = async (host: Host): Promise<number> => {
  const { stdout } = await host.lab.exec(host.netns, ['ip', '-d', 'link', 'show', 'type', 'veth']);
  return stdout.match(/alias cni:/g)?.length ?? 0;
};

/** Returns the host's allocated container addresses, excluding the bridge's address. */
async function allocatedAddresses(host: Host): Promise<string[]> {
  const owned = [...(await getAddressOwners(host)).entries()];
  return owned.flatMap(([address, by]) => (by.includes(' cni:') ? [address] : [])).sort();
}

e2e(
  'Podman containers on two hosts reach each other and keep their addresses across a router restart',
  ['podman', 'runc', 'nsenter'],
  async (lab, t) => {
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    if (!requirePodman(t, h1)) return;
    const podman1 = new PodmanHost(h1);
    const two = new PodmanHost(h2);
    try {
      await startMesh([h1, h2], { args: ARGS });
      const a = await podman1.start('a');
      const b = await two.start('b');
      assert.deepEqual([await allocatedAddresses(h1), await allocatedAddresses(h2)], [[a], [b]]);
      await waitFor('reply from the other host', DEADLINE_MS, () => podman1.reaches('a', b));

      // Containers keep running when the router is killed, and the new router recovers their state.
      await h1.stopRouter('SIGKILL');
      await h1.startRouter({ args: ARGS, peers: [h2.address] });
      await waitFullMesh([h1, h2], DEADLINE_MS);
      assert.deepEqual(await allocatedAddresses(h1), [a]);
      await waitFor('reply after the restart', DEADLINE_MS, () => two.reaches('b', a));
      const names = Array.from({ length: CONCURRENT_CONTAINERS }, (_, index) => `c${index}`);
      const more = await Promise.all(names.map((name) => podman1.start(name)));
      assert.equal(
        new Set([a, b, ...more]).size,
        CONCURRENT_CONTAINERS + 2,
        `${SAFETY_VIOLATION}: an address was allocated twice`,
      );
      assert.deepEqual(await allocatedAddresses(h1), [a, ...more].sort());
      await waitFor('a reply from a new container', DEADLINE_MS, () =>
        two.reaches('b', more[0] as string),
      );

      // Removal releases the address even if the container was killed or the router is down.
      await podman1.ok('kill', '-s', 'KILL', 'c0');
      await podman1.remove(...names);
      assert.deepEqual(await allocatedAddresses(h1), [a]);
      await h1.stopRouter();
      await podman1.remove('a');
      await h1.startRouter({ args: ARGS, peers: [h2.address] });
      await two.remove('b');
      assert.deepEqual([await allocatedAddresses(h1), await allocatedAddresses(h2)], [[], []]);
      assert.deepEqual([await portsOf(h1), await portsOf(h2)], [0, 0]);
    } finally {
      await podman1.close();
      await two.close();
    }
  },
);

e2e(
  'a Podman container that uses netavark is reattached after it restarts',
  ['podman', 'runc', 'nsenter', '/usr/lib/podman/netavark'],
  async (lab, t) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    if (!requirePodman(t, h1)) return;
    lab.sysctl(h1.netns, 'net/ipv4/ip_forward', '1');
    const podman = new PodmanHost(h1, 'netavark');
    try {
      await podman.serve();
      h1.commandEnv['DOCKER_HOST'] = `unix://${podman.socket}`;
      await h1.startRouter({ args: [...ARGS, '--docker-api', `unix://${podman.socket}`] });
      const own = await podman.start('a');
      await podman.start('b');
      const attached = await h1.weaveOk('attach', '--rewrite-hosts', 'a');
      const a = attached.trim();
      const b = (await h1.weaveOk('attach', 'b')).trim();
      assert.notEqual(a, own);
      assert.ok(await podman.reaches('a', b));
      assert.match(await podman.ok('exec', 'a', 'cat', '/etc/hosts'), new RegExp(`^${a}\t`, 'm'));
      await podman.ok('restart', '-t', '0', 'a');
      await waitFor('reply after the restart', DEADLINE_MS, () => podman.reaches('b', a));
      await waitFor('the DNS record', DEADLINE_MS, async () => {
        return (await h1.weave('dns-lookup', 'a')).stdout === `${a}\n`;
      });
      const id = (await podman.ok('inspect', '--format', '{{.Id}}', 'a')).slice(0, 12);
      assert.match(await h1.weaveOk('ps', '--legacy'), new RegExp(`^${id} .* ${a}/`, 'm'));
    } finally {
      await podman.close();
    }
  },
);
