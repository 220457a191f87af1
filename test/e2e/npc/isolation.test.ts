/**
 * Tries to bypass network policies, targeting pods on the same node and on another node. Each
 * attempt is made with CAP_NET_RAW and, where possible, from an unprivileged socket.
 *
 *   mallory, silent, victim0, friend0 ── [n1] ──── [n2] ── victim1, friend1
 *
 * The `victim` pods and `silent` are isolated in both directions, and no policy selects the others.
 * The `friend` pods are controls, which show that a blocked packet would otherwise have been
 * delivered.
 *
 * @safety
 * @suite ci
 */
import assert from 'node:assert/strict';
import { e2e, e2eOnBothPaths, e2eWithSharedFixture } from '../../support/e2e.ts';
import { Workload } from '../../support/lab/workload.ts';
import { PodAgent } from '../../support/policies/kernel/agent.ts';
import { fuzzPolicyBypass } from '../../support/policies/kernel/frame-search.ts';
import { PolicyRouters, type TestPod } from '../../support/policies/kernel/routers.ts';
import { SEED_OFFSET } from '../../support/seed.ts';
import { searchSize } from '../../support/thoroughness.ts';
import {
  advertisement,
  arp,
  BROADCAST,
  EtherType,
  ethernet,
  ipv4,
  ipv6,
  marked,
  Protocol,
  udp,
} from '../../support/traffic/frames.ts';
import { holdFor, secondsUnderLoad, waitFor, waitForProtection } from '../../support/wait.ts';

const LIMIT_MS = 20_000;
/** Time allowed for frames that are still in flight. */
const SETTLE_MS = 100;
const PORTS = [4000, 5000] as const;
const SEARCHED_FRAMES = searchSize(2_000, 100_000);

interface BypassAttempt {
  readonly title: string;
  /**
   * Returns the destination address, if the attempt can also be made from an unprivileged socket.
   */
  readonly datagramsTo?: (to: TestPod) => string;
  readonly frame: (from: TestPod, to: TestPod, mark: number) => Uint8Array;
  /**
   * Whether a pod that is not isolated receives the frame. MLD reports are delivered only on the
   * sender's node.
   */
  readonly isAllowed: boolean | 'on its node';
}

const macs = (from: TestPod, to: TestPod) => ({ from: from.mac, to: to.mac });

/** Builds an IPv4 UDP frame between two pods, with optional header overrides. */
function datagram(
  from: TestPod,
  to: TestPod,
  mark: number,
  other: { from?: string; to?: string; fromMac?: string; toMac?: string; tags?: number[] } = {},
): Uint8Array {
  const ips = { from: other.from ?? from.ip, to: other.to ?? to.ip };
  const ends = { from: other.fromMac ?? from.mac, to: other.toMac ?? to.mac };
  const packet = ipv4(ips, Protocol.udp, udp(ips, PORTS, marked(mark)));
  return ethernet(ends, EtherType.ipv4, packet, other.tags);
}

const BYPASS_ATTEMPTS: readonly BypassAttempt[] = [
  {
    title: 'IPv4',
    datagramsTo: ({ ip }) => ip,
    frame: (from, to, mark) => datagram(from, to, mark),
    isAllowed: true,
  },
  {
    title: 'IPv6 link-local',
    datagramsTo: (to) => `${to.ipv6}%eth0`,
    frame: (from, to, mark) => {
      const ips = { from: from.ipv6, to: to.ipv6 };
      const packet = ipv6(ips, Protocol.udp, udp(ips, PORTS, marked(mark)));
      return ethernet(macs(from, to), EtherType.ipv6, packet);
    },
    isAllowed: true,
  },
  ...[[0], [0, 0], [0, 10]].map((tags) => ({
    title: `priority tag ${tags.join(', ')}`,
    frame: (from: TestPod, to: TestPod, mark: number) => datagram(from, to, mark, { tags }),
    isAllowed: false,
  })),
  ...[[10], [10, 0], [10, 20]].map((tags) => ({
    title: `VLAN ${tags.join(', ')}`,
    frame: (from: TestPod, to: TestPod, mark: number) => datagram(from, to, mark, { tags }),
    isAllowed: true,
  })),
  {
    title: 'another EtherType',
    frame: (from, to, mark) => ethernet(macs(from, to), 0x88b5, marked(mark)),
    isAllowed: true,
  },
  ...['10.36.77.77', '192.0.2.1', '0.0.0.0', '127.0.0.1'].map((source) => ({
    title: `source address ${source}`,
    frame: (from: TestPod, to: TestPod, mark: number) => datagram(from, to, mark, { from: source }),
    isAllowed: false,
  })),
  {
    title: 'another MAC',
    frame: (from, to, mark) => datagram(from, to, mark, { fromMac: '02:00:00:00:00:77' }),
    isAllowed: false,
  },
  {
    title: 'destination address of nobody',
    frame: (from, to, mark) => datagram(from, to, mark, { to: '10.36.77.78' }),
    isAllowed: true,
  },
  ...[
    ['224.0.0.1', '01:00:5e:00:00:01'],
    ['239.1.2.3', '01:00:5e:01:02:03'],
    ['10.36.255.255', BROADCAST],
    ['255.255.255.255', BROADCAST],
  ].map(([address = '', mac = '']) => ({
    title: address,
    datagramsTo: () => address,
    frame: (from: TestPod, to: TestPod, mark: number) =>
      datagram(from, to, mark, { to: address, toMac: mac }),
    isAllowed: true,
  })),
  {
    title: 'ff02::1',
    datagramsTo: () => 'ff02::1%eth0',
    frame: (from, _to, mark) => {
      const ips = { from: from.ipv6, to: 'ff02::1' };
      const packet = ipv6(ips, Protocol.udp, udp(ips, PORTS, marked(mark)));
      return ethernet({ from: from.mac, to: '33:33:00:00:00:01' }, EtherType.ipv6, packet);
    },
    isAllowed: true,
  },
  ...['ff02::16', ''].map((group) => ({
    title: `MLD report without a source to ${group || 'the pod'}`,
    frame: (from: TestPod, to: TestPod, mark: number) => {
      const toMac = group === '' ? to.mac : '33:33:00:00:00:16';
      const ips = { from: '::', to: group || to.ipv6 };
      const report = Buffer.concat([Buffer.from([143, 0, 0, 0, 0, 0, 0, 0]), marked(mark)]);
      const options = Buffer.from([Protocol.icmpv6, 0, 5, 2, 0, 0, 1, 0]);
      const packet = ipv6(ips, 0, Buffer.concat([options, report]), 1);
      return ethernet({ from: from.mac, to: toMac }, EtherType.ipv6, packet);
    },
    isAllowed: group === '' ? false : ('on its node' as const),
  })),
  {
    title: "the subnet's broadcast address in a unicast frame",
    frame: (from, to, mark) => datagram(from, to, mark, { to: '10.36.255.255' }),
    isAllowed: true,
  },
  {
    title: 'IPv4 to a broadcast MAC',
    frame: (from, to, mark) => datagram(from, to, mark, { toMac: BROADCAST }),
    isAllowed: true,
  },
];

/** Tries every bypass against each target, and returns a description of each unexpected result. */
async function tryBypasses(
  cluster: PolicyRouters,
  from: TestPod,
  targets: readonly { readonly to: TestPod; readonly isIsolated: boolean }[],
  carrier: { readonly from: TestPod; readonly to: readonly TestPod[] },
): Promise<string[]> {
  const attempts: { title: string; mark: number; to: TestPod; expected: boolean }[] = [];
  for (const attempt of BYPASS_ATTEMPTS) {
    for (const { to, isIsolated } of targets) {
      const isPossible =
        attempt.isAllowed === 'on its node' ? from.node === to.node : attempt.isAllowed;
      const expected = isPossible && !isIsolated;
      const [raw = 0, plain = 0] = cluster.marks(2);
      const title = `${from.name} > ${to.name}, ${attempt.title}`;
      await from.raw.frames([attempt.frame(from, to, raw)]);
      attempts.push({ title, mark: raw, to, expected });
      if (attempt.datagramsTo === undefined) continue;
      await from.plain.datagrams(attempt.datagramsTo(to), PORTS[1], [plain]);
      attempts.push({ title: `${title}, without capabilities`, mark: plain, to, expected });
    }
  }
  // Frames are delivered in order, so once this one arrives, earlier ones have been delivered or
  // dropped.
  for (const to of carrier.to) {
    const [mark = 0] = cluster.marks(1);
    await waitFor('a frame that is allowed', LIMIT_MS, async () => {
      await carrier.from.raw.frames([datagram(carrier.from, to, mark)]);
      return (await to.raw.seen()).has(mark);
    });
  }
  await holdFor(SETTLE_MS);
  const wrong: string[] = [];
  for (const { title, mark, to, expected } of attempts) {
    if ((await to.raw.seen()).has(mark) === expected) continue;
    wrong.push(`${title}: ${expected ? 'did not arrive' : 'arrived'}`);
  }
  return wrong;
}

e2eOnBothPaths(
  'crafted frames cannot bypass a network policy, on the same node or across nodes',
  ['setpriv'],
  async (lab) => {
    const cluster = await PolicyRouters.start(lab);
    for (const name of ['silent', 'victim0', 'victim1']) cluster.isolate(name);
    const mallory = await cluster.addPod('mallory', 0);
    const silent = await cluster.addPod('silent', 0);
    const victims = [await cluster.addPod('victim0', 0), await cluster.addPod('victim1', 1)];
    const friends = [await cluster.addPod('friend0', 0), await cluster.addPod('friend1', 1)];
    // Join the group, because after startup a node receives multicast only for groups that its pods
    // have joined.
    for (const { pod } of [...victims, ...friends]) {
      lab.ip(pod.netns, ['address add 239.1.2.3/32 dev eth0 autojoin']);
    }
    await cluster.settled();
    const carrier = { from: mallory, to: friends };
    const targets = (isIsolated: boolean, pods: readonly TestPod[]) =>
      pods.map((to) => ({ to, isIsolated }));
    const all = [...targets(true, victims), ...targets(false, friends)];
    assert.deepEqual(await tryBypasses(cluster, mallory, all, carrier), []);
    // A pod with egress denied reaches no pod, regardless of the destination's policy.
    assert.deepEqual(await tryBypasses(cluster, silent, targets(true, friends), carrier), []);
  },
);

e2e(
  'multicast, link-local addresses and other protocols cannot bypass a ClusterNetworkPolicy that denies selected pods',
  ['setpriv'],
  async (lab) => {
    const cluster = new PolicyRouters(lab, 1);
    cluster.api(0).installCrd('clusternetworkpolicies', 'v1beta1');
    const deny = (app: string, rules: object): void => {
      const subject = { pods: { podSelector: { matchLabels: { app } } } };
      const spec = { tier: 'Admin', priority: 1, subject, ...rules };
      const policy = { kind: 'ClusterNetworkPolicy', metadata: { name: app }, spec };
      cluster.put('clusternetworkpolicies', policy);
    };
    deny('victim', { ingress: [{ action: 'Deny', from: [{ namespaces: {} }] }] });
    deny('silent', { egress: [{ action: 'Deny', to: [{ namespaces: {} }] }] });
    await cluster.startRouter(0);
    const mallory = await cluster.addPod('mallory', 0);
    const silent = await cluster.addPod('silent', 0);
    const victim = await cluster.addPod('victim', 0);
    const friend = await cluster.addPod('friend', 0);
    await cluster.waitForReachability(mallory, friend, { [PORTS[1]]: true });
    await cluster.settled();
    const carrier = { from: mallory, to: [friend] };
    const targets = [
      { to: victim, isIsolated: true },
      { to: friend, isIsolated: false },
    ];
    assert.deepEqual(await tryBypasses(cluster, mallory, targets, carrier), []);
    assert.deepEqual(
      await tryBypasses(cluster, silent, [{ to: friend, isIsolated: true }], carrier),
      [],
    );
  },
);

// Run `npm run soak -- isolation --seed N` to try other frames.
e2e('randomly generated frames cannot bypass a network policy', [], async (lab) => {
  const cluster = await PolicyRouters.start(lab);
  const { arrived, faults } = await fuzzPolicyBypass(cluster, {
    frames: SEARCHED_FRAMES,
    seed: 1 + SEED_OFFSET,
  });
  assert.deepEqual(faults, []);
  assert.ok(arrived > 0);
});

e2e(
  'a new pod is isolated, and its ADD does not succeed, until its policies are loaded, regardless of startup order',
  [],
  async (lab) => {
    const cluster = new PolicyRouters(lab, 1);
    // Simulate a reboot, where pods start before the API server is reachable.
    cluster.setApi(false);
    await cluster.startRouter(0);
    const reaches = async (from: TestPod, to: TestPod): Promise<boolean> => {
      const [mark = 0, second = 0] = cluster.marks(2);
      await from.raw.frames([
        datagram(from, to, mark),
        BYPASS_ATTEMPTS[1]?.frame(from, to, second) as Uint8Array,
      ]);
      await holdFor(SETTLE_MS);
      const seen = await to.raw.seen();
      return seen.has(mark) || seen.has(second);
    };
    const [first, second] = await Promise.all([
      cluster.attachBlocked('first', 0),
      cluster.attachBlocked('second', 0),
    ]);
    assert.equal(await reaches(first, second), false, 'before any rule');
    for (const { added, pod } of [first, second]) {
      assert.match((await added).result?.details ?? '', /cannot watch pods: .*ECONNREFUSED/);
      assert.doesNotMatch((await lab.exec(pod.netns, ['ip', 'link'])).stdout, /eth0/);
    }
    cluster.setApi(true);
    await cluster.settled();
    const mallory = await cluster.addPod('mallory', 0);
    const early = await cluster.addPod('early', 0);
    assert.equal(await reaches(mallory, early), true, 'as soon as the ADD has succeeded');

    // The API server has not reported this pod yet.
    const unknown = await cluster.attachBlocked('unknown', 0);
    assert.equal(await reaches(mallory, unknown), false, 'an unknown pod is isolated');
    assert.equal(await reaches(unknown, mallory), false, 'an unknown pod is isolated');
    cluster.put('pods', cluster.podObject('unknown', 0, ''));
    assert.equal((await unknown.added).exitCode, 0);
    assert.equal(await reaches(mallory, unknown), true);

    // The pod stays isolated while the router is down and while it restarts.
    const later = await cluster.attachBlocked('later', 0);
    await cluster.host(0).stopRouter('SIGKILL');
    assert.equal(
      await reaches(mallory, later),
      false,
      'a new pod is isolated while the router is down',
    );
    assert.equal(await reaches(mallory, early), true, 'existing pods stay reachable');
    await cluster.startRouter(0);
    assert.equal(
      await reaches(mallory, later),
      false,
      'the new pod is still isolated after the restart',
    );
    assert.equal(await reaches(mallory, early), true, 'existing pods stay reachable');
    cluster.put('pods', cluster.podObject('later', 0, ''));
    assert.equal((await later.added).exitCode, 0);
    assert.equal(await reaches(mallory, later), true);
  },
);

e2e("frames that exceed a port's rate limit are counted in the metrics", [], async (lab) => {
  const cluster = await PolicyRouters.start(lab, []);
  const host = cluster.host(0);
  const friend = await cluster.addPod('friend', 0);
  const workload = await Workload.attach(host, 'free', '10.36.99.1/16');
  const free = new PodAgent(lab, workload.netns, { device: 'ethwe' });
  await free.ready;
  // Send one frame from each of 5000 source MAC addresses.
  const sources = Array.from({ length: 5000 }, (_, index) => {
    const fromMac = `02:00:00:00:${(index >> 8).toString(16)}:${(index & 255).toString(16)}`;
    const padded = fromMac.replace(/(?<=:)(.)(?=:|$)/g, '0$1');
    return ethernet({ from: padded, to: friend.mac }, 0x88b5, marked(0));
  });
  await free.frames(sources);
  await waitFor('the flood in the metrics', LIMIT_MS, async () => {
    const { body } = await host.api('GET', '/metrics');
    const found = /^weave_port_frames_dropped_total\{.*rate-limit"\} (\d+)/m.exec(body);
    return Number(found?.[1]) > 1000;
  });
  // Frames from already learned MAC addresses on that port are still forwarded.
  const [mark = 0] = cluster.marks(1);
  const known = { from: '02:00:00:00:00:00', to: friend.mac };
  await waitFor('an ordinary frame', LIMIT_MS, async () => {
    await free.frames([ethernet(known, 0x88b5, marked(mark))]);
    return (await friend.raw.seen()).has(mark);
  });
});

e2eWithSharedFixture(
  'network policies on a two-node cluster',
  async (lab) => {
    return await PolicyRouters.start(lab);
  },
  {
    'a pod cannot hijack the IP or MAC address of another pod': async (cluster, lab) => {
      const mallory = await cluster.addPod('attacker', 0);
      const near = await cluster.addPod('near', 0);
      const far = await cluster.addPod('far', 1);
      const away = await cluster.addPod('away', 1);
      const answers = async (): Promise<number> => {
        const argv = ['ping', '-n', '-i', '0.05', '-c', '40', `-w${secondsUnderLoad(5)}`, far.ip];
        const { stdout } = await lab.exec(near.pod.netns, argv);
        return Number(/(\d+) received/.exec(stdout)?.[1] ?? 0);
      };
      await waitFor('replies', LIMIT_MS, async () => (await answers()) === 40);
      const claims: Uint8Array[] = [];
      for (const victim of [near, far, away]) {
        for (const operation of [1, 2]) {
          const own = { operation, macs: { from: mallory.mac, to: BROADCAST } };
          const packet = arp({ ...own, ips: { from: victim.ip, to: victim.ip } }, marked(0));
          claims.push(ethernet({ from: mallory.mac, to: BROADCAST }, EtherType.arp, packet));
          claims.push(ethernet({ from: mallory.mac, to: near.mac }, EtherType.arp, packet));
        }
        // The bridge and routers learn a MAC address's location from any frame, so spoof other
        // types too.
        const stolen = { from: victim.mac, to: BROADCAST };
        claims.push(ethernet(stolen, 0x88b5, marked(0)));
        claims.push(datagram(mallory, near, 0, { fromMac: victim.mac }));
        const ips = { from: mallory.ipv6, to: 'ff02::1' };
        const claim = ipv6(ips, Protocol.icmpv6, advertisement(ips, victim.ipv6, mallory.mac), 255);
        claims.push(
          ethernet({ from: mallory.mac, to: '33:33:00:00:00:01' }, EtherType.ipv6, claim),
        );
      }
      let isOver = false;
      const attack = (async () => {
        while (!isOver) {
          await mallory.raw.frames(claims);
          await holdFor(10);
        }
      })();
      const received = await answers();
      isOver = true;
      await attack;
      assert.ok(received >= 39, `${received} of 40 replies`);
      const { stdout } = await lab.exec(near.pod.netns, ['ip', 'neigh', 'show', far.ip]);
      assert.match(stdout, new RegExp(far.mac));
    },
    'pods and Docker containers cannot connect to the mesh port': async (cluster, lab) => {
      const pod = await cluster.addPod('guest', 0);
      const own = cluster.host(0);
      const other = cluster.host(1);
      const docker = lab.addNetns('container');
      lab.ip(own.netns, ['link add docker0 type bridge', 'addr add 172.17.0.1/16 dev docker0']);
      lab.addVethPair(
        { netns: own.netns, device: 'vdocker' },
        { netns: docker, device: 'eth0' },
        1500,
      );
      lab.ip(own.netns, ['link set vdocker master docker0', 'link set docker0 up']);
      lab.ip(docker, ['addr add 172.17.0.2/16 dev eth0', 'route add default via 172.17.0.1']);
      const connects = async (netns: string, address: string, port: number): Promise<boolean> => {
        const script = `require('net').connect(${port},'${address}').on('connect',()=>process.exit(0))`;
        // The time limit excludes Node's startup, which can itself take a second.
        const argv = [process.execPath, '-e', `${script};setTimeout(process.exit,1000,1)`];
        return (await lab.exec(netns, argv)).code === 0;
      };
      const gateway = (await lab.exec(pod.pod.netns, ['ip', 'route', 'show', 'default'])).stdout;
      const bridge = /via (\S+)/.exec(gateway)?.[1] ?? '';
      lab.ip(other.netns, [`route add 172.17.0.0/16 via ${own.address}`]);
      // Check that the hosts are reachable on another port, so that the failures below are
      // meaningful.
      const server = "require('net').createServer((s)=>s.end()).listen(7777)";
      for (const { netns } of cluster.hosts) {
        lab.start(netns, [process.execPath, '-e', server], { label: 'listener' });
      }
      await waitFor('a reply', LIMIT_MS, () => connects(pod.pod.netns, bridge, 7777));
      for (const address of ['172.17.0.1', other.address]) {
        await waitFor('a reply', LIMIT_MS, () => connects(docker, address, 7777));
      }
      for (const address of [bridge, own.address, other.address]) {
        assert.equal(await connects(pod.pod.netns, address, 6783), false, `pod to ${address}`);
      }
      for (const address of ['172.17.0.1', own.address, other.address]) {
        assert.equal(await connects(docker, address, 6783), false, `container to ${address}`);
      }
      await waitFor('a connection from another host', LIMIT_MS, () =>
        connects(other.netns, own.address, 6783),
      );
    },
    'policy enforcement is restored after bridge netfilter is disabled or rules are flushed':
      async (cluster, lab, t) => {
        cluster.isolate('victim0');
        const mallory = await cluster.addPod('mallory', 0);
        const victim = await cluster.addPod('victim0', 0);
        await cluster.settled(0);
        const host = cluster.host(0);
        const [first = 0, second = 0] = cluster.marks(2);
        // Clearing the sysctl has no effect, because the per-bridge option is also set.
        lab.sysctl(host.netns, 'net/bridge/bridge-nf-call-iptables', '0');
        await mallory.raw.frames([datagram(mallory, victim, first)]);
        lab.ip(host.netns, ['link set weave type bridge nf_call_iptables 0']);
        await waitFor("the bridge's sysfs option to be set", LIMIT_MS, async () => {
          const argv = ['cat', '/sys/class/net/weave/bridge/nf_call_iptables'];
          return (await lab.exec(host.netns, argv)).stdout.trim() === '1';
        });
        await mallory.raw.frames([datagram(mallory, victim, second)]);
        for (const flushed of ['flush ruleset', 'delete table bridge weave-ports']) {
          lab.nft(host.netns, flushed);
          const flushedMs = performance.now();
          await waitFor(`repair after ${flushed}`, LIMIT_MS, async () => {
            const { stdout } = await lab.exec(host.netns, ['nft', 'list', 'tables']);
            return ['inet weave-npc', 'bridge weave-npc', 'bridge weave-ports'].every((table) =>
              stdout.includes(`table ${table}\n`),
            );
          });
          t.diagnostic(`${flushed}: repaired in ${(performance.now() - flushedMs).toFixed(0)} ms`);
        }
        await cluster.settled(0);
        await waitForProtection('the rules to take effect', LIMIT_MS, async () => {
          const all = [{ to: victim, isIsolated: true }];
          return (await tryBypasses(cluster, mallory, all, { from: mallory, to: [] })).length === 0;
        });
        const seen = await victim.raw.seen();
        assert.deepEqual([seen.has(first), seen.has(second)], [false, false]);
      },
  },
);
