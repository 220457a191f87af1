/**
 * Tests automatic DNS registration of containers, using a fake engine that serves the Docker API.
 *
 *   containers (one namespace and process each) ── [h1]        queries go to 127.0.0.1
 *
 * @tools dig dnsmasq
 */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import type { NetworkOverview } from '../../../lib/api/network-overview.ts';
import { e2e, PASSWORD, waitFullMesh } from '../../support/e2e.ts';
import { type FakeContainer, FakeEngine } from '../../support/fakes/engine.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { dig, digShort } from '../../support/traffic/dns-client.ts';
import { waitFor } from '../../support/wait.ts';

const TOOLS = ['dig'];
const DEADLINE_MS = 5_000;

async function start(lab: Lab, args: readonly string[]) {
  const { hosts } = switchedHosts(lab, 1);
  const [host] = hosts as [Host];
  const socket = join(lab.folder, 'engine.sock');
  const engine = await FakeEngine.start(socket);
  lab.onClose(() => engine.close());
  const listen = '--dns-listen-address=127.0.0.1:53';
  const options = {
    args: ['--resolv-conf=', listen, '--docker-api', `unix://${socket}`, ...args],
  };
  await host.startRouter(options);
  let count = 0;
  const run = (facts: Omit<FakeContainer, 'id' | 'pid'>): FakeContainer => {
    count++;
    const netns = lab.addNetns(`c${count}`);
    const { pid } = lab.start(netns, ['sleep', '600'], { label: `container-${count}` });
    const container = { ...facts, pid, id: `${count}`.repeat(64) };
    engine.containers.push(container);
    return container;
  };
  const ask = (name: string) => digShort(lab, host.netns, '127.0.0.1', name);
  const becomes = (name: string, addresses: readonly string[]) =>
    waitFor(`${name} to resolve to "${addresses}"`, DEADLINE_MS, async () => {
      return `${await ask(name)}` === `${addresses}`;
    });
  return { host, engine, options, run, ask, becomes };
}

e2e(
  "a container's DNS name comes from its hostname, container name or label",
  TOOLS,
  async (lab) => {
    const naming = ['--hostname-from-label', 'app', '--hostname-match', '^aws-[0-9]+-(.*)$'];
    const { host, run, becomes, ask } = await start(lab, [
      ...naming,
      '--hostname-replacement',
      '$1',
    ]);
    const byName = run({ name: 'aws-12798186823-foo' });
    const full = run({ name: 'x', hostname: 'own', domainname: 'weave.local' });
    const labelled = run({ name: 'y', labels: { app: 'shop' } });
    const foreign = run({ name: 'z', hostname: 'www', domainname: 'example.com' });
    for (const [index, { id }] of [byName, full, labelled, foreign].entries()) {
      await host.weaveOk('attach', `10.40.0.${index + 1}/16`, id);
    }
    await becomes('foo.weave.local', ['10.40.0.1']);
    assert.deepEqual(await ask('own.weave.local'), ['10.40.0.2']);
    assert.deepEqual(await ask('shop.weave.local'), ['10.40.0.3']);
    assert.deepEqual(await ask('z.weave.local'), []);
    const page = await host.weaveOk('status', 'dns');
    assert.match(page, new RegExp(`^foo +10\\.40\\.0\\.1 +${byName.id.slice(0, 12)} `));
    // dns-add and dns-remove accept a container name in place of its ID.
    await host.weaveOk('dns-add', '10.40.0.1', 'aws-12798186823-foo', '-h', 'more.weave.local');
    assert.deepEqual(await ask('more.weave.local'), ['10.40.0.1']);
    await host.weaveOk('dns-remove', '10.40.0.1', 'aws-12798186823-foo');
    assert.deepEqual(await ask('foo.weave.local'), []);
  },
);

e2e(
  "a container's DNS records are removed when it dies, even if the router misses the Docker event",
  TOOLS,
  async (lab) => {
    const { host, engine, options, run, becomes, ask } = await start(lab, []);
    const container = run({ name: 'one' });
    const two = run({ name: 'two' });
    const three = run({ name: 'three' });
    for (const [index, { id }] of [container, two, three].entries()) {
      await host.weaveOk('attach', `10.40.0.${index + 1}/16`, id);
    }
    const { id } = run({ name: 'quiet' });
    await host.weaveOk('attach', '10.40.0.9/16', '--without-dns', id);
    await becomes('three.weave.local', ['10.40.0.3']);
    // The network namespace outlives the container, as it does when other containers share it.
    engine.die(container);
    await becomes('one.weave.local', []);
    engine.dropStreams();
    engine.die(two);
    await becomes('two.weave.local', []);
    // dns-add refuses a container that is not running.
    const added = await host.weave('dns-add', '10.40.0.2', 'two', '-h', 'two.weave.local');
    assert.deepEqual(
      [added.code, added.stderr],
      [1, 'container two is not running; nothing was added\n'],
    );
    assert.deepEqual(await ask('two.weave.local'), []);
    // Weave Net 2 smoke test 255: records of running containers are restored after a router
    // restart.
    await host.stopRouter('SIGKILL');
    await host.startRouter(options);
    await becomes('three.weave.local', ['10.40.0.3']);
    assert.deepEqual(await ask('one.weave.local'), []);
    assert.deepEqual(await ask('quiet.weave.local'), []);
  },
);

e2e('DNS answers contain the healthy replicas on the reachable hosts', TOOLS, async (lab, t) => {
  const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
  const [h1, h2, h3] = hosts;
  const startReplica = async (host: Host, number: number) => {
    const socket = join(host.folder, 'engine.sock');
    const engine = await FakeEngine.start(socket);
    lab.onClose(() => engine.close());
    const listen = '--dns-listen-address=127.0.0.1:53';
    const args = ['--resolv-conf=', listen, '--docker-api', `unix://${socket}`];
    const peers = hosts.slice(0, number - 1).map(({ address }) => address);
    const options = { password: PASSWORD, peers, args };
    await host.startRouter(options);
    const { pid } = lab.start(lab.addNetns(`c${number}`), ['sleep', '600'], {
      label: `c${number}`,
    });
    const id = `${number}`.repeat(64);
    const container: FakeContainer = { id, pid, name: 'app', health: 'starting' };
    engine.containers.push(container);
    await host.weaveOk('attach', `10.40.0.${number}/16`, id);
    return { engine, container, options };
  };
  const [r1, r2, r3] = [
    await startReplica(h1, 1),
    await startReplica(h2, 2),
    await startReplica(h3, 3),
  ];
  await waitFullMesh(hosts);
  /** Returns the last digits of the addresses of `app`. */
  const ask = async (host: Host): Promise<string> => {
    const addresses = await digShort(lab, host.netns, '127.0.0.1', 'app.weave.local');
    return addresses
      .map((address) => address.at(-1))
      .sort()
      .join('');
  };
  const becomes = (host: Host, digits: string) =>
    waitFor(`the replicas ${digits}`, DEADLINE_MS, async () => (await ask(host)) === digits);
  const listed = async (): Promise<string[]> =>
    ((await h1.report()).WeaveNet?.containers ?? [])
      .map(({ id, health, isDown }) => `${id[0]} ${health}${isDown ? ' down' : ''}`)
      .sort();

  await becomes(h1, '123');
  await waitFor("the containers' subnets", DEADLINE_MS, async () => {
    const cidrs = (await h1.report()).WeaveNet?.containers?.flatMap(({ cidrs }) => cidrs ?? []);
    return `${cidrs?.sort()}` === '10.40.0.1/16,10.40.0.2/16,10.40.0.3/16';
  });
  r3.engine.setHealth(r3.container, 'healthy');
  await becomes(h1, '3');
  // The router misses this event.
  r1.engine.dropStreams();
  r1.engine.setHealth(r1.container, 'healthy');
  r2.engine.setHealth(r2.container, 'unhealthy');
  await becomes(h2, '13');

  // The new router cannot query its engine, so only the stored health keeps its replica out.
  r2.engine.failure = 500;
  const old = h2.router;
  h2.spawnRouter({ ...r2.options, args: [...r2.options.args, '--take-over'] });
  await old?.ended;
  await becomes(h2, '13');
  assert.equal(await ask(h1), '13');

  // No workload sends traffic, so idle links alone would keep this host for over 35 s.
  h3.block(h1, h2);
  for (const host of [h1, h2]) host.block(h3);
  const diedMs = performance.now();
  await becomes(h1, '1');
  t.diagnostic(`a dead host left the answers after ${Math.round(performance.now() - diedMs)} ms`);
  assert.deepEqual(await listed(), ['1 healthy', '2 unhealthy', '3 healthy down']);
  await h1.weaveOk('remove', '--yes', h3.name);
  await waitFor('the removal', DEADLINE_MS, async () => (await listed()).length === 2);

  // A protected container stops. No host may take its rule for a typo, even after a restart.
  r2.engine.failure = null;
  await h2.weaveOk('dns-add', '10.40.0.2', r2.container.id, '-h', 'db.weave.local');
  await h1.weaveOk('allow', 'any', 'db');
  r2.engine.die(r2.container);
  const waitForState = (state: string, reason: string) =>
    waitFor(reason, DEADLINE_MS, async () => {
      const rules = await h1.weaveOk('allow');
      const { workloads, problems } = JSON.parse(
        (await h1.api('GET', '/overview')).body,
      ) as NetworkOverview;
      assert.doesNotMatch(rules + JSON.stringify(problems), /--remove|spelling|former name/);
      return (
        rules.includes(reason) && workloads.some((it) => it.id[0] === '2' && it.state === state)
      );
    });
  await waitForState('stopped', 'db has stopped on host2');
  await h2.stopRouter('SIGKILL');
  await waitForState('unreachable', 'db was last seen on host2, which is unreachable');
  await h1.stopRouter();
  await h1.startRouter(r1.options);
  await h2.startRouter(r2.options);
  await waitForState('stopped', 'db has stopped on host2');
});

e2e(
  "the DNS server answers on Docker's bridge before any container has started",
  TOOLS,
  async (lab) => {
    const { hosts } = switchedHosts(lab, 1);
    const [host] = hosts as [Host];
    // With no containers running, docker0 is up but has no carrier.
    lab.ip(host.netns, [
      'link add docker0 type bridge',
      'address add 172.17.0.1/16 dev docker0',
      'link set docker0 up',
      'link add gone type veth peer name end',
      'link set gone master docker0 up',
      'link set end up',
      'link delete gone',
    ]);
    await waitFor('docker0 without carrier', DEADLINE_MS, async () => {
      const { stdout } = await lab.exec(host.netns, ['ip', 'link', 'show', 'docker0']);
      return stdout.includes('NO-CARRIER');
    });
    await host.startRouter({ args: ['--resolv-conf='] });
    assert.equal(await host.weaveOk('dns-args'), '--dns=172.17.0.1 --dns-search=weave.local.');
    await host.weaveOk('dns-add', '10.1.0.1', '-h', 'one.weave.local');
    assert.deepEqual(await digShort(lab, host.netns, '172.17.0.1', 'one.weave.local'), [
      '10.1.0.1',
    ]);
    // Simulate Compose, which creates a network whose containers send queries immediately.
    const container = lab.addNetns('c');
    lab.ip(container, ['link add eth0 type veth peer name end', 'link set eth0 up']);
    lab.ip(container, [`link set end netns ${host.netns}`, 'address add 172.20.0.2/16 dev eth0']);
    lab.ip(container, ['route add default via 172.20.0.1']);
    lab.ip(host.netns, ['address add 172.20.0.1/16 dev end', 'link set end up']);
    const { status } = await dig(lab, container, '172.17.0.1', 'one.weave.local', '+tries=1');
    assert.equal(status, 'NOERROR');
  },
);

e2e(
  'the router leaves port 53 available to other DNS servers on the host',
  [...TOOLS, 'dnsmasq'],
  async (lab) => {
    const [host] = switchedHosts(lab, 1).hosts as [Host];
    lab.ip(host.netns, [
      'link add docker0 type bridge',
      'address add 172.17.0.1/16 dev docker0',
      'link set docker0 up',
    ]);
    const startDnsmasq = async (): Promise<{ kill: (signal: 'SIGKILL') => void }> => {
      // Listen on all addresses, as Debian's dnsmasq package does.
      const options = [
        '--keep-in-foreground',
        '--no-resolv',
        '--no-hosts',
        '--conf-file=/dev/null',
      ];
      const more = ['--address=/www.example/192.0.2.80', '--pid-file=', '--user=root'];
      const server = lab.start(host.netns, ['dnsmasq', ...options, ...more], { label: 'dnsmasq' });
      await waitFor('reply from dnsmasq', DEADLINE_MS, async () => {
        const answers = await digShort(lab, host.netns, host.address, 'www.example');
        return `${answers}` === '192.0.2.80';
      });
      return server;
    };
    const workload = lab.addNetns('w');
    const names = async (server: string): Promise<string[]> =>
      digShort(lab, workload, server, 'one.weave.local');
    await host.startRouter({ args: ['--resolv-conf='] });
    await host.weaveOk('expose', '10.2.1.100/24');
    await host.weaveOk('attach', '10.2.1.1/24', workload);
    await host.weaveOk('dns-add', '10.1.0.1', '-h', 'one.weave.local');
    const dnsmasq = await startDnsmasq();
    assert.deepEqual(await names('10.2.1.100'), ['10.1.0.1']);
    assert.equal(await host.weaveOk('dns-lookup', 'one'), '10.1.0.1\n');
    assert.equal(await host.weaveOk('dns-args'), '--dns=172.17.0.1 --dns-search=weave.local.');
    // A DNS server that was serving containers before the router started continues to do so.
    await host.stopRouter();
    assert.deepEqual(await digShort(lab, host.netns, '172.17.0.1', 'www.example'), ['192.0.2.80']);
    await host.startRouter({ args: ['--resolv-conf='] });
    assert.deepEqual(await digShort(lab, host.netns, '172.17.0.1', 'www.example'), ['192.0.2.80']);
    assert.equal(await host.weaveOk('dns-args'), '--dns=10.2.1.100 --dns-search=weave.local.');
    assert.deepEqual(await names('10.2.1.100'), ['10.1.0.1']);
    dnsmasq.kill('SIGKILL');
    await waitFor('the Docker bridge address in dns-args', DEADLINE_MS, async () =>
      (await host.weaveOk('dns-args')).includes('172.17.0.1'),
    );
  },
);
